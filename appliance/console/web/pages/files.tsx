// The file browser.

import { keepPreviousData, useInfiniteQuery, useQuery } from "@tanstack/react-query";
import {
  ChevronRight,
  Database,
  Download,
  File,
  FileQuestionMark,
  FileSymlink,
  Folder,
  FolderOpen,
  FolderPlus,
  FolderUp,
  History,
  Pencil,
  Trash2,
  Upload,
  X,
} from "lucide-react";
import { Fragment, useRef, useState } from "react";
import { api, call, messageOf, useGet, useIsAdmin, type Reply } from "../api/client";
import { chosen, dropped } from "../api/upload-sources";
import { abandoned, cancel, contentUrl, retry, upload, uploads } from "../api/uploads";
import { link, useRoute } from "../route";
import { bytes, count, dateTime, fileName, modeText, plural } from "../text/format";
import { Badge, Button, Card, Empty, LinkButton, Meter, Notice, Page } from "../ui/basics";
import { runOnEach } from "../ui/bulk";
import { Action, Remove, showDialog } from "../ui/dialog";
import { Check, Input, TypeToConfirm, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";
import { listed, ServedFrom } from "./dependents";
import { Permissions, PermissionsLink } from "./permissions";
import { useSnapshots } from "./snapshots";

type Entry = Reply<"/v1/files">["directory"];

const ICONS = { file: File, directory: Folder, symlink: FileSymlink, special: FileQuestionMark };
const UPLOADS_SHOWN = 5;
const FILTER_FROM_ENTRIES = 12;

function Breadcrumbs({ path }: { path: string }) {
  const names = path.split("/");
  return (
    <nav className="breadcrumbs" aria-label="Path">
      <a href={link("files")}>Filesystems</a>
      {names.map((name, n) => (
        <Fragment key={n}>
          <ChevronRight aria-hidden />
          <a
            href={link("files", { path: names.slice(0, n + 1).join("/") })}
            aria-current={n === names.length - 1 ? "page" : undefined}
          >
            {fileName(name)}
          </a>
        </Fragment>
      ))}
    </nav>
  );
}

function Uploads() {
  const { queue } = uploads.useValue();
  const lost = abandoned.useValue();
  if (lost > 0) return <Notice tone="warning">The login ended before {plural(lost, "item")} could be uploaded.</Notice>;
  const [left, taken, failed] = [queue.count("all"), queue.count("exists"), queue.count("failed")];
  if (left === 0) return null;
  const actions = left > 1 && (
    <>
      {taken > 1 && (
        <Button label={`Replace ${plural(taken, "file")}`} look="small" onClick={() => retry(queue.list("exists"))} />
      )}
      {taken > 1 && <Button label="Skip existing files" look="small" onClick={() => cancel(queue.list("exists"))} />}
      {failed > 0 && (
        <Button label={`Retry ${plural(failed, "failure")}`} look="small" onClick={() => retry(queue.list("failed"))} />
      )}
      <Button label="Cancel all" look="small" onClick={() => cancel(queue.list("all"))} />
    </>
  );
  return (
    <Card title="Uploads" about={`${plural(left, "item")} left`} actions={actions}>
      <Table
        rows={queue.list("all", UPLOADS_SHOWN)}
        id={(it) => it.id}
        columns={[
          ["File", (it) => fileName(it.path), "wide"],
          ["Size", (it) => bytes(it.file?.size), "number"],
          [
            "State",
            (it) =>
              ({
                waiting: "Waiting",
                sending: <Meter label="Sent" value={it.sent} total={it.file?.size ?? 0} tone="info" />,
                exists: "A file of this name exists.",
                failed: it.error,
              })[it.state],
            "wide",
          ],
        ]}
        actions={(it) => (
          <>
            {(it.state === "exists" || it.state === "failed") && (
              <Button
                label={it.state === "exists" ? "Replace" : "Try again"}
                look="small"
                onClick={() => retry([it])}
              />
            )}
            <Button
              label={`Cancel the upload of ${fileName(it.path)}`}
              icon={X}
              look="icon"
              onClick={() => cancel([it])}
            />
          </>
        )}
      />
    </Card>
  );
}

const NameInput = ({ name }: { name?: string }) => (
  <Input label="Name" name="name" defaultValue={name} pattern="[^\/]+" title="A name cannot contain a slash." />
);

const DownloadDirectory = ({ path, name }: { path: string; name: string }) => (
  <LinkButton
    label={`Download ${name} as a tar archive`}
    icon={Download}
    look="icon"
    href={contentUrl({ path }, "archive")}
    download
  />
);

function UploadButton({ path, directory = false }: { path: string; directory?: boolean }) {
  const chooser = useRef<HTMLInputElement>(null);
  return (
    <>
      <Button
        label={directory ? "Upload directory" : "Upload"}
        icon={directory ? FolderUp : Upload}
        look={directory ? "plain" : "primary"}
        onClick={() => chooser.current?.click()}
      />
      <input
        ref={chooser}
        type="file"
        hidden
        {...(directory ? { webkitdirectory: "" } : { multiple: true })}
        onChange={(event) => {
          upload(path, chosen([...(event.target.files ?? [])]));
          event.target.value = "";
        }}
      />
    </>
  );
}

function Owner({ uid }: { uid: number }) {
  const name = `uid:${uid}`;
  const queryFn = () => call(api.GET("/v1/identity/principal", { params: { query: { name } } }));
  const { data } = useQuery({ queryKey: ["principal", name], queryFn, staleTime: 60_000 });
  return data && data.name !== name ? data.name : uid;
}

const SNAPSHOTS = ".snapshots";

/** Of a path in a snapshot, the same path in the live filesystem. */
function livePath(path: string) {
  const names = path.split("/");
  const at = names.indexOf(SNAPSHOTS, 1);
  return at < 0 ? undefined : [...names.slice(0, at), ...names.slice(at + 2)].join("/");
}

const OldPermissions = () => (
  <Notice tone="warning">
    What is restored gets the owner and ACL that it has in the snapshot, even if access was restricted since.
  </Notice>
);

function SnapshotEntryActions({ path, live, name }: { path: string; live: string; name: string }) {
  async function restore(values: Values) {
    // The field cannot show bytes that are not UTF-8.
    const to = values.raw("to") === fileName(live) ? live : values.raw("to");
    await call(api.POST("/v1/files/copy", { params: { query: { path, to, replace: values.flag("replace") } } }));
    return `Restored ${fileName(to)}`;
  }
  return (
    <>
      <LinkButton label={`Download ${name}`} icon={Download} look="icon" href={contentUrl({ path })} download />
      <Action label="Restore" title={`Restore ${name}`} icon={History} look="small" submit="Restore" run={restore}>
        <Input label="Restore as" name="to" defaultValue={fileName(live)} hint="The directory must exist." />
        <Check label="Replace the file of that name, if there is one" name="replace" />
        <OldPermissions />
      </Action>
    </>
  );
}

function NotRestored({ title, total, lines }: { title: string; total: number; lines: string[] }) {
  if (total === 0) return null;
  return (
    <Card
      title={title}
      about={total > lines.length ? `The first ${count(lines.length)} of ${count(total)}` : undefined}
    >
      <Table rows={lines} id={(_, index) => index} columns={[["Path", (line) => line, "wide"]]} />
    </Card>
  );
}

function RestoreDirectory({ path, live, label }: { path: string; live: string; label: string }) {
  async function restore(values: Values) {
    // The field cannot show bytes that are not UTF-8.
    const to = values.raw("to") === fileName(live) ? live : values.raw("to");
    const query = { path, to, replace: values.flag("replace") };
    const done = await call(api.POST("/v1/files/restore", { params: { query } }));
    const summary = `Restored ${plural(done.restored + done.replaced, "item")} in ${fileName(to)}`;
    if (done.kept + done.failed === 0) return summary;
    return (
      <>
        <p>{summary}.</p>
        <NotRestored title="Could not be restored" total={done.failed} lines={done.errors} />
        <NotRestored title="Changed since the snapshot, and kept" total={done.kept} lines={done.kept_paths} />
      </>
    );
  }
  return (
    <Action
      label={label}
      title={`Restore ${fileName(live)}`}
      icon={History}
      look="small"
      submit="Restore"
      run={restore}
    >
      <Input
        label="Restore as"
        name="to"
        defaultValue={fileName(live)}
        hint="Missing files and directories come back, without their quotas. Files added since the snapshot stay."
      />
      <Check
        label="Replace the files that have changed since the snapshot"
        hint="Their changes are lost. To compare first, restore under another name."
        name="replace"
      />
      <OldPermissions />
    </Action>
  );
}

const nameOf = (entry: Entry) => fileName(entry.name);
const hasContents = (entry: Entry) => entry.kind === "directory" && entry.size > 0;

function deleteEntry(directory: string, entry: Entry) {
  const query = { path: `${directory}/${entry.name}`, recursive: hasContents(entry) };
  return call(api.DELETE("/v1/files", { params: { query } }));
}

function DeleteGuards({ directory, entries }: { directory: string; entries: Entry[] }) {
  const recursive = entries.some(hasContents);
  const paths = entries.filter((it) => it.kind === "directory").map((it) => `${directory}/${it.name}`);
  const one = recursive ? "The directory and everything in it are deleted." : "It is deleted at once.";
  const several = `They are deleted at once${recursive ? ", with everything in the directories" : ""}.`;
  return (
    <>
      <Notice tone="warning">
        {entries.length > 1 ? several : one} Only a snapshot or the recycle bin, if it is on, can bring{" "}
        {entries.length > 1 ? "them" : "it"} back.
      </Notice>
      {paths.length > 0 && <ServedFrom paths={paths} />}
      {recursive && <TypeToConfirm word="delete" />}
    </>
  );
}

function DeleteSelected({ directory, entries }: { directory: string; entries: Entry[] }) {
  // A dialog can outlive its page. With a basis, it is refused once the directory or the selection is another.
  const basis = entries.map((it) => `${it.name}/${it.kind}/${hasContents(it)}`).sort();
  const run = () => runOnEach(entries, { done: "Deleted", name: nameOf, run: (it) => deleteEntry(directory, it) });
  return (
    <Action label="Delete selected" icon={Trash2} look="small" submit="Delete" danger basis={basis} run={run}>
      <p>
        Delete {plural(entries.length, "entry", "entries")} from {fileName(directory)}: {listed(entries.map(nameOf))}.
      </p>
      <DeleteGuards directory={directory} entries={entries} />
    </Action>
  );
}

function EntryActions({ directory, entry }: { directory: string; entry: Entry }) {
  const [path, name] = [`${directory}/${entry.name}`, fileName(entry.name)];
  const live = livePath(path);
  const archive = entry.kind === "directory" && <DownloadDirectory path={path} name={name} />;
  if (live !== undefined) {
    if (entry.kind === "file") return <SnapshotEntryActions path={path} live={live} name={name} />;
    return (
      archive && (
        <>
          {archive}
          <RestoreDirectory path={path} live={live} label="Restore" />
        </>
      )
    );
  }
  async function rename(values: Values) {
    await call(api.POST("/v1/files/rename", { params: { query: { path, to: `${directory}/${values.raw("name")}` } } }));
    return `Renamed ${name}`;
  }
  return (
    <>
      {entry.kind === "file" && (
        <LinkButton label={`Download ${name}`} icon={Download} look="icon" href={contentUrl({ path })} download />
      )}
      {archive}
      <Action label={`Rename ${name}`} icon={Pencil} look="icon" submit="Rename" run={rename}>
        <NameInput name={name} />
        {entry.kind === "directory" && <ServedFrom paths={[path]} />}
      </Action>
      {entry.kind !== "symlink" && <PermissionsLink label={`Permissions of ${name}`} look="icon" path={path} />}
      <Remove what={name} run={() => deleteEntry(directory, entry)}>
        <DeleteGuards directory={directory} entries={[entry]} />
      </Remove>
    </>
  );
}

function EntryName({ directory, entry }: { directory: string; entry: Entry }) {
  const [Icon, path] = [ICONS[entry.kind], `${directory}/${entry.name}`];
  const content = (
    <>
      <Icon aria-label={entry.kind} />
      {fileName(entry.name)}
    </>
  );
  if (entry.kind === "directory")
    return (
      <a className="file directory" href={link("files", { path })}>
        {content}
      </a>
    );
  return <span className="file">{content}</span>;
}

function Directory({ path }: { path: string }) {
  const [filter, setFilter] = useState("");
  const query = useInfiniteQuery({
    queryKey: ["files", path, filter],
    queryFn: ({ pageParam: after }) =>
      call(api.GET("/v1/files", { params: { query: { path, after, filter: filter || undefined } } })),
    initialPageParam: undefined as string | undefined,
    getNextPageParam: (page) => page.next,
    placeholderData: keepPreviousData,
  });
  const [dropping, setDropping] = useState(false);
  const self = query.data?.pages[0]?.directory;
  const entries = query.data?.pages.flatMap((page) => page.entries) ?? [];
  // Sorting a partial listing would move rows when the next page arrives.
  if (query.data?.pages.length === 1 && !query.hasNextPage) {
    entries.sort(
      (a, b) =>
        Number(b.kind === "directory") - Number(a.kind === "directory") ||
        a.name.localeCompare(b.name, undefined, { numeric: true }),
    );
  }
  const live = livePath(path);
  const inSnapshot = live !== undefined;
  const filesystem = path.split("/")[0] ?? "";
  const snapshots = useSnapshots(filesystem).data?.snapshots ?? [];
  const canDelete = useIsAdmin() && !inSnapshot;
  const selection = {
    name: nameOf,
    // Placeholder rows belong to the previous filter.
    actions: (selected: Entry[]) => !query.isPlaceholderData && <DeleteSelected directory={path} entries={selected} />,
  };
  const send = (transfer: DataTransfer) =>
    void dropped(transfer).then(
      (sources) => upload(path, sources),
      (error) => showDialog("Nothing was uploaded", <Notice tone="critical">{messageOf(error)}</Notice>),
    );
  async function mkdir(values: Values) {
    await call(api.POST("/v1/files/directory", { params: { query: { path: `${path}/${values.raw("name")}` } } }));
    return `Created ${values.raw("name")}`;
  }
  return (
    <section
      className={dropping ? "card dropping" : "card"}
      aria-label="Directory"
      onDragLeave={() => setDropping(false)}
      onDragOver={(event) => {
        event.preventDefault();
        setDropping(!inSnapshot && event.dataTransfer.types.includes("Files"));
      }}
      onDrop={(event) => {
        event.preventDefault();
        setDropping(false);
        if (!inSnapshot) send(event.dataTransfer);
      }}
    >
      <header>
        <Breadcrumbs path={path} />
        {inSnapshot && <Badge tone="info">Snapshot, read-only</Badge>}
        {self && live !== undefined && !path.endsWith(`/${SNAPSHOTS}`) && (
          <div className="actions">
            <RestoreDirectory path={path} live={live} label="Restore this directory" />
          </div>
        )}
        {self && !inSnapshot && (
          <div className="actions">
            {snapshots.length > 0 && (
              <LinkButton
                label="Earlier versions"
                icon={History}
                href={link("files", { path: `${path}/${SNAPSHOTS}` })}
              />
            )}
            <LinkButton label="Recycle bin" icon={Trash2} href={link("recycle-bin", { filesystem })} />
            <DownloadDirectory path={path} name="this directory" />
            <PermissionsLink label="Permissions" look="icon" path={path} />
            <Action label="New directory" icon={FolderPlus} submit="Create" run={mkdir}>
              <NameInput />
            </Action>
            <UploadButton path={path} directory />
            <UploadButton path={path} />
          </div>
        )}
      </header>
      {(filter !== "" || query.hasNextPage || entries.length >= FILTER_FROM_ENTRIES || query.isPlaceholderData) && (
        <div className="filter">
          <input
            type="search"
            aria-label="Filter"
            placeholder="Filter"
            value={filter}
            onChange={(event) => setFilter(event.target.value)}
          />
        </div>
      )}
      <Loaded query={query}>
        {() => (
          <Table
            rows={entries}
            id={(it) => it.name}
            empty={
              filter ? (
                <Empty icon={FolderOpen} title={query.hasNextPage ? "No name matches so far" : "No name matches"} />
              ) : (
                <Empty icon={FolderOpen} title="This directory is empty">
                  {!inSnapshot && "Drop files or directories here to upload them."}
                </Empty>
              )
            }
            columns={[
              ["Name", (it) => <EntryName directory={path} entry={it} />, "wide"],
              ["Size", (it) => (it.kind === "directory" ? plural(it.size, "item") : bytes(it.size)), "number"],
              ["Modified", (it) => dateTime(it.modified)],
              ["Owner", (it) => <Owner uid={it.uid} />],
              [
                "Mode",
                (it) => (
                  <code>
                    {modeText(it.mode)}
                    {it.acl && <abbr title="Has an ACL">+</abbr>}
                  </code>
                ),
              ],
            ]}
            selection={canDelete ? selection : undefined}
            actions={(entry) => <EntryActions directory={path} entry={entry} />}
          />
        )}
      </Loaded>
      {query.hasNextPage && (
        <div className="padded inline">
          <Button
            label="Show more"
            aria-disabled={query.isFetchingNextPage}
            onClick={() => void query.fetchNextPage({ cancelRefetch: false })}
          />
          <span className="muted">
            {count(entries.length)} of {count(self?.size)}
          </span>
        </div>
      )}
    </section>
  );
}

function Roots() {
  const query = useGet("/v1/filesystems");
  return (
    <Card>
      <Loaded query={query}>
        {({ filesystems }) => (
          <Table
            rows={filesystems}
            id={(it) => it.id}
            text={(it) => it.name}
            columns={[
              [
                "Filesystem",
                (it) => (
                  <a className="file directory" href={link("files", { path: it.name })}>
                    <Database aria-hidden />
                    {it.name}
                  </a>
                ),
                "name",
              ],
              ["Used", (it) => bytes(it.used), "number"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function Files() {
  const { query } = useRoute();
  const path = query.get("path");
  if (path && query.get("view") === "permissions") return <Permissions key={path} path={path} />;
  return (
    <Page title="Files" about="You act as root here. New files belong to the owner of their directory.">
      <Uploads />
      {path ? <Directory key={path} path={path} /> : <Roots />}
    </Page>
  );
}
