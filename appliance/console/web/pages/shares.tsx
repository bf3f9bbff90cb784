// SMB shares.

import { useQuery } from "@tanstack/react-query";
import { Pencil, Plug, Plus, Share2, UserCheck } from "lucide-react";
import { useState } from "react";
import { api, call, useGet, useIsAdmin } from "../api/client";
import { link } from "../route";
import { smbCommands, useEndpoint, type Endpoint } from "../text/commands";
import { bytes } from "../text/format";
import { Badge, Button, Card, Empty, Notice, Page } from "../ui/basics";
import { Copyable, Reachability } from "../ui/copy";
import { Action, Remove, showDialog } from "../ui/dialog";
import { DirectoryInput } from "../ui/directory-input";
import { Check, FilesystemSelect, Input, Select, type Values } from "../ui/form";
import { AccountsInput, PrincipalsInput } from "../ui/picker";
import { Loaded, Table } from "../ui/table";
import { PermissionsLink } from "./permissions";
import { AccessSummary, rootOf, WhoCanUse, type Share } from "./share-access";

export const AccessBadge = ({ readOnly }: { readOnly: boolean }) => (
  <Badge tone={readOnly ? "neutral" : "good"}>{readOnly ? "Read-only" : "Read and write"}</Badge>
);

export const Location = ({ filesystem, path }: { filesystem: string; path: string }) => (
  <>
    {filesystem}
    <span className="muted">{path !== "/" && path}</span>
  </>
);

const OPTIONS = [
  ["guest", "Allow guests", "Anybody can connect as “guest”, without a password."],
  ["require_encryption", "Require encryption", ""],
  ["hidden", "Hide from the list of shares", ""],
  ["access_based_enumeration", "Hide files that the user cannot read", ""],
  ["time_machine", "Offer it for Time Machine", ""],
  ["continuously_available", "Continuously available", "Open files survive the loss of a node."],
  ["homes", "Home shares", "Each user gets a private directory below this one."],
  ["follow_links", "Follow symbolic links inside the share", ""],
  ["bypass_traverse", "Bypass traverse checks", "Only for directories with a Windows ACL."],
] as const;

const TEXTS = [
  ["force_group", "Forced group", "All users get the rights of this group."],
  ["create_mask", "Mask of new files", "0644 by default."],
  ["directory_mask", "Mask of new directories", "0755 by default."],
] as const;

interface Purpose {
  label: string;
  hint: string;
  /** The option that it switches on. */
  option?: (typeof OPTIONS)[number][0];
  /** The lists of the new directory's ACL, with their labels. */
  lists: ["writers" | "readers" | "depositors", string][];
}

const PURPOSES = {
  team: {
    label: "Team folder",
    hint: "Everybody who may write can change all its files.",
    lists: [
      ["writers", "Who may write"],
      ["readers", "Who may only read"],
    ],
  },
  homes: {
    label: "Home directories",
    hint: "Each user gets a private directory, as a share with the user's name.",
    option: "homes",
    lists: [],
  },
  drop: {
    label: "Drop box",
    hint: "Users hand in files, and see only their own.",
    option: "access_based_enumeration",
    lists: [
      ["depositors", "Who may hand in files"],
      ["writers", "Who collects them"],
    ],
  },
  backup: {
    label: "Time Machine",
    hint: "Macs back up to it. Users can open only their own backups.",
    option: "time_machine",
    lists: [["depositors", "Who may back up"]],
  },
} satisfies Record<string, Purpose>;

/** With more shares, the list does not ask who can use each, or for its size. */
const SUMMARIES_MAX = 100;

function ShareFields({ share }: { share?: Share }) {
  const [name, setName] = useState(share?.name ?? "");
  const [path, setPath] = useState(share?.path);
  const [creates, setCreates] = useState(!share);
  const [kind, setKind] = useState<keyof typeof PURPOSES>("team");
  const purpose: Purpose = PURPOSES[kind];
  const asksWhoConnects = !!share || !creates || purpose.lists.length === 0;
  const admitted = (
    <AccountsInput
      label="Who may connect"
      name="admitted"
      initial={[...(share?.users ?? []), ...(share?.groups ?? []).map((it) => `@${it}`)]}
      hint="If empty: every local user, and no user of a directory service."
    />
  );
  return (
    <>
      <div className="columns">
        <Input
          label="Name"
          name="name"
          value={name}
          onChange={(event) => setName(event.target.value)}
          readOnly={!!share}
          hint="The name that clients connect to."
        />
        <Input
          label="Comment"
          name="comment"
          optional
          defaultValue={share?.comment}
          hint="Clients show it beside the name."
        />
      </div>
      {!share && (
        <Select
          label="Purpose"
          value={kind}
          hint={purpose.hint}
          options={Object.entries(PURPOSES).map(([value, it]) => [value, it.label])}
          onChange={(event) => setKind(event.target.value as typeof kind)}
        />
      )}
      <div className="columns">
        <FilesystemSelect defaultValue={share?.filesystem} />
        <DirectoryInput
          name="path"
          value={path ?? (creates ? `/${name}` : "/")}
          onChange={setPath}
          hint={creates ? "It must not exist yet." : "It must exist, and keeps its permissions."}
        />
      </div>
      {!share && (
        <Check
          label="Create the directory, and choose who may use it"
          name="create"
          checked={creates}
          onChange={(event) => setCreates(event.target.checked)}
        />
      )}
      {asksWhoConnects ? (
        admitted
      ) : (
        <div className="columns">
          {purpose.lists.map(([name, label]) => (
            <PrincipalsInput key={name} label={label} name={name} />
          ))}
        </div>
      )}
      <Check label="Read-only" name="read_only" defaultChecked={share?.read_only} />
      <details>
        <summary>Further options</summary>
        <div className="stack">
          <div className="columns">
            <AccountsInput label="Read list" name="read_list" initial={share?.read_list} hint="These may only read." />
            <AccountsInput
              label="Write list"
              name="write_list"
              initial={share?.write_list}
              hint="These may write even if the share is read-only."
            />
          </div>
          <Input
            label="Client addresses or networks"
            name="clients"
            optional
            placeholder="Any"
            defaultValue={share?.clients?.join(", ")}
          />
          <Input
            label="Vetoed names"
            name="veto"
            hint="Such as *.exe, Thumbs.db"
            optional
            defaultValue={share?.veto?.join(", ")}
          />
          {TEXTS.map(([name, label, hint]) => (
            <Input key={name} name={name} label={label} hint={hint} optional defaultValue={share?.[name]} />
          ))}
          <div key={kind} className="stack tight">
            {OPTIONS.map(([name, label, hint]) => (
              <Check
                key={name}
                name={name}
                label={label}
                hint={hint}
                defaultChecked={share ? share[name] : name === purpose.option}
              />
            ))}
          </div>
        </div>
      </details>
    </>
  );
}

/** A report may omit a field that is empty or false. */
const canonical = (value: unknown) => JSON.stringify(value || []);

/** Sends only the fields that differ from `share`, so that the server does not check or log the others again. */
async function save(values: Values, share?: Share) {
  const admitted = values.checked("admitted");
  const fields = {
    filesystem: values.text("filesystem"),
    path: values.text("path"),
    comment: values.text("comment"),
    read_only: values.flag("read_only"),
    users: admitted.filter((it) => !it.startsWith("@")),
    groups: admitted.filter((it) => it.startsWith("@")).map((it) => it.slice(1)),
    read_list: values.checked("read_list"),
    write_list: values.checked("write_list"),
    clients: values.list("clients"),
    veto: values.names("veto"),
    ...Object.fromEntries(OPTIONS.map(([name]) => [name, values.flag(name)])),
    ...Object.fromEntries(TEXTS.map(([name]) => [name, values.text(name)])),
  };
  const changed = Object.entries(fields).filter(
    ([key, value]) => canonical(value) !== canonical(share?.[key as keyof Share]),
  );
  const lists = {
    writers: values.checked("writers"),
    readers: values.checked("readers"),
    depositors: values.checked("depositors"),
  };
  const creates = values.flag("create");
  if (creates && !values.flag("homes") && Object.values(lists).flat().length === 0) {
    throw new Error("Choose at least one user or group who may use the new directory.");
  }
  const name = values.text("name");
  const body = { ...Object.fromEntries(changed), name, create_directory: creates ? lists : undefined };
  await call(api.PUT("/v1/shares", { body }));
  return `Saved share ${name}`;
}

/** A UNC path cannot name a port, so a server on another port than 445 gets a URL. */
const networkPath = ({ host, port }: Endpoint, share: string) =>
  port === 445 ? `\\\\${host}\\${share}` : `smb://${host}:${port}/${encodeURIComponent(share)}`;

export function ShareCommands({ share, user }: { share: string; user?: string }) {
  const endpoint = useEndpoint("smb");
  return (
    <>
      <Reachability protocol="SMB" endpoint={endpoint} />
      {endpoint &&
        smbCommands(endpoint, share, user).map(([label, text]) => <Copyable key={label} label={label} text={text} />)}
    </>
  );
}

function SpaceUsed({ path }: { path: string }) {
  const queryFn = () => call(api.GET("/v1/usage/sizes", { params: { query: { path } } }));
  const total = useQuery({ queryKey: ["share-size", path], queryFn, staleTime: 60_000 }).data?.total;
  return (
    total && (
      <small>
        {total.uncounted > 0 && "At least "}
        {bytes(total.used)} used
      </small>
    )
  );
}

export function Shares() {
  const [query, endpoint, users] = [useGet("/v1/shares"), useEndpoint("smb"), useGet("/v1/users").data?.users];
  const isAdmin = useIsAdmin();
  const isJoined = !!useGet("/v1/directory").data?.directory;
  // The route also changes a share, which Create must not do.
  async function create(values: Values) {
    const taken = query.data?.shares.find((it) => it.name.toLowerCase() === values.text("name").toLowerCase());
    if (taken) throw new Error(`The share ${taken.name} exists already.`);
    return save(values);
  }
  const add = (
    <Action label="Create share" basis={null} icon={Plus} look="primary" submit="Create" run={create}>
      <ShareFields />
    </Action>
  );
  return (
    <Page
      title="SMB shares"
      about="Directories for Windows, macOS and Linux clients that log on as a user."
      actions={add}
    >
      <Reachability protocol="SMB" endpoint={endpoint} />
      {users?.length === 0 && !isJoined && (
        <Notice>
          Clients log on as a user, and there is no local user yet. See <a href={link("users")}>Users and groups</a>.
        </Notice>
      )}
      <Card>
        <Loaded query={query}>
          {({ shares }) => (
            <Table
              rows={shares}
              id={(it) => it.name}
              text={(it) => `${it.name} ${it.filesystem} ${it.comment ?? ""}`}
              empty={
                <Empty icon={Share2} title="No shares">
                  A share makes a filesystem, or a directory in it, available over SMB.
                </Empty>
              }
              columns={[
                [
                  "Name",
                  (it) => (
                    <>
                      {it.name}
                      {it.comment && <small>{it.comment}</small>}
                    </>
                  ),
                  "name",
                ],
                [
                  "Directory",
                  (it) => (
                    <>
                      <Location {...it} />
                      {isAdmin && shares.length <= SUMMARIES_MAX && <SpaceUsed path={rootOf(it)} />}
                    </>
                  ),
                ],
                [
                  "Who can use it",
                  (it) => (
                    <>
                      {shares.length <= SUMMARIES_MAX && <AccessSummary share={it} />}
                      {it.read_only && <AccessBadge readOnly />}
                    </>
                  ),
                  "wide",
                ],
                ["Network path", (it) => endpoint && <Copyable text={networkPath(endpoint, it.name)} />],
              ]}
              actions={(share) => (
                <>
                  <Button
                    label="Connect"
                    icon={Plug}
                    look="small"
                    onClick={() => showDialog(`Connect to ${share.name}`, <ShareCommands share={share.name} />)}
                  />
                  <Button
                    label={`Who can use ${share.name}`}
                    icon={UserCheck}
                    look="icon"
                    onClick={() => showDialog(`Who can use ${share.name}`, <WhoCanUse share={share} />)}
                  />
                  {isAdmin && (
                    <PermissionsLink label={`Permissions of ${share.name}`} look="icon" path={rootOf(share)} />
                  )}
                  <Action
                    label={`Edit share ${share.name}`}
                    basis={share}
                    icon={Pencil}
                    look="icon"
                    submit="Save"
                    run={(values) => save(values, share)}
                  >
                    <ShareFields share={share} />
                    <Notice>Saving disconnects the clients that lose access.</Notice>
                  </Action>
                  <Remove
                    verb="Remove"
                    what={`share ${share.name}`}
                    run={() => call(api.DELETE("/v1/shares/{name}", { params: { path: { name: share.name } } }))}
                  >
                    <p>Its clients are disconnected. The files stay.</p>
                  </Remove>
                </>
              )}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
