// SMB shares.

import { Pencil, Plug, Plus, Share2 } from "lucide-react";
import { useState } from "react";
import { api, call, useGet, useIsAdmin, type Reply } from "../api/client";
import { link } from "../route";
import { smbClient, smbCommands, useEndpoint } from "../text/commands";
import { Badge, Button, Card, Empty, Notice, Page } from "../ui/basics";
import { Copyable, Reachability } from "../ui/copy";
import { Action, Remove, showDialog } from "../ui/dialog";
import { Check, FilesystemSelect, Input, type Values } from "../ui/form";
import { PrincipalsInput } from "../ui/picker";
import { Loaded, Table } from "../ui/table";
import { PermissionsLink } from "./permissions";

type Share = Reply<"/v1/shares">["shares"][number];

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

const LISTS = [
  ["read_list", "Read list", "These users and @groups may only read."],
  ["write_list", "Write list", "These may write even if the share is read-only."],
  ["veto", "Vetoed names", "Such as *.exe, Thumbs.db"],
] as const;

const TEXTS = [
  ["comment", "Comment", "Clients show it beside the name."],
  ["force_group", "Forced group", "All users get the rights of this group."],
  ["create_mask", "Mask of new files", "0644 by default."],
  ["directory_mask", "Mask of new directories", "0755 by default."],
] as const;

function ShareFields({ share }: { share?: Share }) {
  const [name, setName] = useState(share?.name ?? "");
  const [path, setPath] = useState(share?.path);
  const [creates, setCreates] = useState(false);
  return (
    <>
      <Input
        label="Name"
        name="name"
        value={name}
        onChange={(event) => setName(event.target.value)}
        readOnly={!!share}
        hint="The name that clients connect to."
      />
      <div className="columns">
        <FilesystemSelect defaultValue={share?.filesystem} />
        <Input
          label="Directory"
          name="path"
          value={path ?? (creates ? `/${name}` : "/")}
          onChange={(event) => setPath(event.target.value)}
          hint={creates ? "It must not exist yet." : "It must exist."}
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
      {creates && (
        <div className="columns">
          <PrincipalsInput label="Who may write" name="writers" />
          <PrincipalsInput label="Who may only read" name="readers" />
        </div>
      )}
      <Check label="Read-only" name="read_only" defaultChecked={share?.read_only} />
      <details>
        <summary>Who may connect, and further options</summary>
        <div className="stack">
          <div className="columns">
            <Input
              label="Users"
              name="users"
              optional
              defaultValue={share?.users?.join(", ")}
              hint="Without users and groups: every local user."
            />
            <Input
              label="Groups"
              name="groups"
              optional
              defaultValue={share?.groups?.join(", ")}
              hint="Separated by commas. Users and groups of the directory are NAME@DOMAIN."
            />
          </div>
          <Input
            label="Client addresses or networks"
            name="clients"
            optional
            placeholder="Any"
            defaultValue={share?.clients?.join(", ")}
          />
          {LISTS.map(([name, label, hint]) => (
            <Input key={name} name={name} label={label} hint={hint} optional defaultValue={share?.[name]?.join(", ")} />
          ))}
          {TEXTS.map(([name, label, hint]) => (
            <Input key={name} name={name} label={label} hint={hint} optional defaultValue={share?.[name]} />
          ))}
          <div className="stack tight">
            {OPTIONS.map(([name, label, hint]) => (
              <Check key={name} name={name} label={label} hint={hint} defaultChecked={share?.[name]} />
            ))}
          </div>
        </div>
      </details>
    </>
  );
}

async function save(values: Values) {
  const body = {
    name: values.text("name"),
    filesystem: values.text("filesystem"),
    path: values.text("path"),
    read_only: values.flag("read_only"),
    create_directory: values.flag("create")
      ? { writers: values.checked("writers"), readers: values.checked("readers") }
      : undefined,
  };
  const allowed = { users: values.names("users"), groups: values.names("groups"), clients: values.list("clients") };
  const options = Object.fromEntries(OPTIONS.map(([name]) => [name, values.flag(name)]));
  const lists = Object.fromEntries(LISTS.map(([name]) => [name, values.names(name)]));
  const texts = Object.fromEntries(TEXTS.map(([name]) => [name, values.text(name)]));
  await call(api.PUT("/v1/shares", { body: { ...body, ...allowed, ...options, ...lists, ...texts } }));
  return `Saved share ${body.name}`;
}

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
              text={(it) => `${it.name} ${it.filesystem}`}
              empty={
                <Empty icon={Share2} title="No shares">
                  A share makes a filesystem, or a directory in it, available over SMB.
                </Empty>
              }
              columns={[
                ["Name", (it) => it.name, "name"],
                ["Directory", (it) => <Location {...it} />],
                [
                  "Access",
                  (it) => (
                    <>
                      <AccessBadge readOnly={it.read_only} />
                      <small>
                        {[...(it.users ?? []), ...(it.groups ?? [])].join(", ") || "Every local user"}
                        {it.guest && ", guests"}
                      </small>
                    </>
                  ),
                ],
                ["Client command", (it) => endpoint && <Copyable text={smbClient(endpoint, it.name)} />, "wide"],
              ]}
              actions={(share) => (
                <>
                  <Button
                    label="Connect"
                    icon={Plug}
                    look="small"
                    onClick={() => showDialog(`Connect to ${share.name}`, <ShareCommands share={share.name} />)}
                  />
                  {isAdmin && (
                    <PermissionsLink
                      label={`Permissions of ${share.name}`}
                      look="icon"
                      path={share.filesystem + share.path.replace(/\/$/, "")}
                    />
                  )}
                  <Action
                    label={`Edit share ${share.name}`}
                    basis={share}
                    icon={Pencil}
                    look="icon"
                    submit="Save"
                    run={save}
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
