// The recycle bin of one filesystem.

import { useQuery } from "@tanstack/react-query";
import { History, Pencil, Search, Trash2 } from "lucide-react";
import { useState } from "react";
import { api, ApiError, call, useGet, type Reply } from "../api/client";
import { navigate } from "../route";
import { bytes, count, dateTime, duration, plural } from "../text/format";
import { Button, Card, Empty, Page } from "../ui/basics";
import { runOnEach } from "../ui/bulk";
import { useChosenFilesystem } from "../ui/chosen-filesystem";
import { Action } from "../ui/dialog";
import { Check, Input, TypeToConfirm, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";

const DAY = 86400;
/** Office's lock files, and temporary files. */
const PROPOSED_PATTERNS = ["~$*", "*.tmp"];
const NAMES_PER_REQUEST = 100;
const NO_QUOTA = "A directory returns without its quota.";

type Entry = Reply<"/v1/filesystems/{name}/recycle-bin/entries">["entries"][number];

function useOwnerNames(entries: Entry[]) {
  const uids = [...new Set(entries.map((it) => it.uid))].sort((a, b) => a - b);
  async function queryFn() {
    const found = new Map<number, string | null | undefined>();
    for (let at = 0; at < uids.length; at += NAMES_PER_REQUEST) {
      const batch = uids.slice(at, at + NAMES_PER_REQUEST);
      const { names } = await call(api.GET("/v1/identity/names", { params: { query: { uids: batch.join() } } }));
      batch.forEach((uid, n) => found.set(uid, names[n]));
    }
    return found;
  }
  return useQuery({ queryKey: ["owner-names", uids], queryFn, staleTime: 60_000 }).data;
}

function Entries({ name }: { name: string }) {
  const [typed, setTyped] = useState("");
  const [search, setSearch] = useState("");
  const params = { path: { name } };
  const queryFn = () =>
    call(
      api.GET("/v1/filesystems/{name}/recycle-bin/entries", {
        params: { ...params, query: { search: search || undefined } },
      }),
    );
  // The server walks the whole recycle bin for this.
  const query = useQuery({ queryKey: ["deleted", name, search], queryFn, refetchInterval: false });
  // A name with a colon is that of another tenant's filesystem, which has other users.
  const owners = useOwnerNames(name.includes(":") ? [] : (query.data?.entries ?? []));
  async function restore({ path, id }: Entry, to: string) {
    const body = { path, id, to: to === path ? undefined : to };
    await call(api.POST("/v1/filesystems/{name}/recycle-bin/restore", { params, body }));
    return `Restored ${to}`;
  }
  function restoreAll(entries: Entry[]) {
    const directories: string[] = [];
    async function run(entry: Entry) {
      try {
        await restore(entry, entry.path);
        if (entry.directory) directories.push(`${entry.path}/`);
      } catch (error) {
        const isGone = error instanceof ApiError && error.kind === "not_found";
        const cameWithDirectory = isGone && directories.some((it) => entry.path.startsWith(it));
        if (!cameWithDirectory) throw error;
      }
    }
    // A directory has a shorter path than its contents, and so comes back first.
    const sorted = [...entries].sort((a, b) => a.path.length - b.path.length);
    return runOnEach(sorted, { done: "Restored", name: (it) => it.path, run });
  }
  const { entries: listed = [], total } = query.data ?? {};
  const more = total && total.entries > listed.length ? ` The latest ${count(listed.length)} are listed.` : "";
  return (
    <Card
      title={search ? "Entries found" : "Latest entries"}
      about={total && `${count(total.entries)} in all, with ${bytes(total.bytes)}.${more}`}
    >
      <div className="filter">
        <input
          type="search"
          aria-label="Search all entries"
          placeholder="Part of a path, or *.pdf"
          value={typed}
          onChange={(event) => {
            setTyped(event.target.value);
            if (!event.target.value) setSearch("");
          }}
          onKeyDown={(event) => {
            if (event.key === "Enter") setSearch(typed.trim());
          }}
        />
        <Button label="Search" icon={Search} onClick={() => setSearch(typed.trim())} />
      </div>
      <Loaded query={query}>
        {({ entries }) => (
          <Table
            rows={entries}
            id={(it, index) => `${it.id ?? index} ${it.path}`}
            empty={
              search ? (
                <Empty icon={Search} title="Nothing was found">
                  No deleted path matches “{search}”.
                </Empty>
              ) : (
                <Empty icon={Trash2} title="No deleted files">
                  Users find theirs in the hidden directory .recycle-bin.
                </Empty>
              )
            }
            columns={[
              ["Path", (it) => (it.directory ? `${it.path}/` : it.path), "wide"],
              ["Deleted", (it) => dateTime(it.deleted, "medium")],
              ["Owner", (it) => owners?.get(it.uid) ?? it.uid],
              ["Used", (it) => bytes(it.bytes), "number"],
            ]}
            selection={{
              name: (it) => it.path,
              actions: (selected) => (
                <Action
                  label="Restore selected"
                  icon={History}
                  look="small"
                  submit="Restore"
                  run={() => restoreAll(selected)}
                >
                  <p>Restore {plural(selected.length, "entry", "entries")} to the old paths. Nothing is overwritten.</p>
                  {selected.some((it) => it.directory) && <p>{NO_QUOTA}</p>}
                </Action>
              ),
            }}
            actions={(it) => (
              <Action
                label={`Restore ${it.path}`}
                icon={History}
                look="icon"
                submit="Restore"
                run={(values) => restore(it, values.raw("to"))}
              >
                <Input label="Restore to" name="to" defaultValue={it.path} hint={it.directory && NO_QUOTA} />
              </Action>
            )}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function RecycleBin() {
  const name = useChosenFilesystem();
  if (!name) return <div className="loading" role="status" aria-label="Loading" />;
  return <Bin name={name} />;
}

function Bin({ name }: { name: string }) {
  const filesystems = useGet("/v1/filesystems").data?.filesystems ?? [{ name }];
  const params = { path: { name } };
  const queryFn = () => call(api.GET("/v1/filesystems/{name}/recycle-bin", { params }));
  const settings = useQuery({ queryKey: ["recycle-bin", name], queryFn }).data;
  const stored = settings?.exclude ?? [];
  const shown = settings?.exclude?.length === 0 && !settings.enabled ? PROPOSED_PATTERNS : stored;
  async function save(values: Values) {
    const [enabled, patterns] = [values.flag("enabled"), values.names("exclude")];
    // A node of an older release refuses the field. The proposal applies only when the recycle bin is switched on.
    const exclude = patterns.join() === (enabled ? stored : shown).join() ? undefined : patterns;
    const body = { enabled, keep_seconds: Math.round(DAY * values.number("days")), exclude };
    await call(api.PUT("/v1/filesystems/{name}/recycle-bin", { params, body }));
    return `Saved the recycle bin of ${name}`;
  }
  async function empty() {
    await call(api.DELETE("/v1/filesystems/{name}/recycle-bin/entries", { params }));
    return `Emptied the recycle bin of ${name}`;
  }
  const actions = (
    <>
      <select
        aria-label="Filesystem"
        value={name}
        onChange={(event) => navigate("recycle-bin", { filesystem: event.target.value })}
      >
        {filesystems.map((it) => (
          <option key={it.name}>{it.name}</option>
        ))}
      </select>
      <Action label="Empty" title={`Empty the recycle bin of ${name}`} icon={Trash2} submit="Empty" danger run={empty}>
        <TypeToConfirm word={name} />
      </Action>
      {settings && (
        <Action
          label="Settings"
          title={`Settings of the recycle bin of ${name}`}
          basis={[settings.enabled, settings.keep_seconds, settings.exclude]}
          icon={Pencil}
          look="primary"
          submit="Save"
          run={save}
        >
          <Check label="Keep deleted files" name="enabled" defaultChecked={settings.enabled} />
          <Input
            label="Days to keep them"
            name="days"
            type="number"
            min={0}
            step="any"
            defaultValue={settings.keep_seconds / DAY}
          />
          <Input
            label="Files not to keep"
            name="exclude"
            optional
            defaultValue={shown.join(", ")}
            hint="Names with * and ?, separated by commas. Such files are deleted for good."
          />
        </Action>
      )}
    </>
  );
  const state = settings?.enabled ? `kept for ${duration(settings.keep_seconds)}` : "not kept";
  return (
    <Page
      title="Recycle bin"
      about={settings ? `Files that are deleted from ${name} are ${state}.` : ""}
      actions={actions}
    >
      <Entries key={name} name={name} />
    </Page>
  );
}
