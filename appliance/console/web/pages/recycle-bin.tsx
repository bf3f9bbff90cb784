// The recycle bin of one filesystem.

import { useQuery } from "@tanstack/react-query";
import { History, Pencil, Trash2 } from "lucide-react";
import { api, call, useGet } from "../api/client";
import { navigate, useRoute } from "../route";
import { bytes, count, dateTime, duration } from "../text/format";
import { Card, Empty, Page } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Check, Input, TypeToConfirm, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";

const DAY = 86400;

function Entries({ name }: { name: string }) {
  const params = { path: { name } };
  const queryFn = () => call(api.GET("/v1/filesystems/{name}/recycle-bin/entries", { params }));
  // The server walks the whole recycle bin for this.
  const query = useQuery({ queryKey: ["deleted", name], queryFn, refetchInterval: false });
  async function restore({ path, id }: { path: string; id?: string | null }, to: string) {
    const body = { path, id, to: to === path ? undefined : to };
    await call(api.POST("/v1/filesystems/{name}/recycle-bin/restore", { params, body }));
    return `Restored ${to}`;
  }
  return (
    <Loaded query={query}>
      {({ entries, total }) => (
        <Card title="Latest entries" about={`${count(total.entries)} in all, with ${bytes(total.bytes)}.`}>
          <Table
            rows={entries}
            id={(it, index) => `${it.id ?? index} ${it.path}`}
            text={(it) => it.path}
            empty={
              <Empty icon={Trash2} title="No deleted files">
                Users find theirs in the hidden directory .recycle-bin.
              </Empty>
            }
            columns={[
              ["Path", (it) => (it.directory ? `${it.path}/` : it.path), "name"],
              ["Deleted", (it) => dateTime(it.deleted)],
              ["Owner", (it) => it.uid, "number"],
              ["Used", (it) => bytes(it.bytes), "number"],
            ]}
            actions={(it) => (
              <Action
                label={`Restore ${it.path}`}
                icon={History}
                look="icon"
                submit="Restore"
                run={(values) => restore(it, values.raw("to"))}
              >
                <Input label="Restore to" name="to" defaultValue={it.path} />
              </Action>
            )}
          />
        </Card>
      )}
    </Loaded>
  );
}

export function RecycleBin() {
  const name = useRoute().query.get("filesystem") ?? "default";
  const filesystems = useGet("/v1/filesystems").data?.filesystems ?? [{ name }];
  const params = { path: { name } };
  const queryFn = () => call(api.GET("/v1/filesystems/{name}/recycle-bin", { params }));
  const settings = useQuery({ queryKey: ["recycle-bin", name], queryFn }).data;
  async function save(values: Values) {
    const body = { enabled: values.flag("enabled"), keep_seconds: Math.round(DAY * values.number("days")) };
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
          basis={[settings.enabled, settings.keep_seconds]}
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
      <Entries name={name} />
    </Page>
  );
}
