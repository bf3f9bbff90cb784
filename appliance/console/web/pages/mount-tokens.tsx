// Tokens with which other machines mount a cluster's filesystem through FUSE.

import { Plus, Ticket } from "lucide-react";
import { useState } from "react";
import { api, call, session, useGet } from "../api/client";
import { link } from "../route";
import { quote } from "../text/commands";
import { dateTime } from "../text/format";
import { Card, Empty, Page } from "../ui/basics";
import { Copyable, ShownOnce } from "../ui/copy";
import { Action, Remove } from "../ui/dialog";
import { Check, FilesystemSelect, IdInput, Input, Select, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";
import { AccessBadge, Location } from "./shares";

function IdentityFields() {
  const [identity, setIdentity] = useState("squash");
  const options: [string, string][] = [
    ["squash", "As on the client, but root is anonymous"],
    ["fixed", "One fixed user"],
    ["root", "As on the client, root included"],
  ];
  return (
    <>
      <Select
        label="Users"
        name="identity"
        options={options}
        value={identity}
        onChange={(event) => setIdentity(event.target.value)}
      />
      {identity === "fixed" && (
        <div className="columns">
          <IdInput label="User id" name="uid" />
          <IdInput label="Group id" name="gid" />
        </div>
      )}
    </>
  );
}

export function MountTokens() {
  const tenant = useGet("/v1/tenant");
  const enabled = (tenant.data?.nodes.length ?? 0) > 0;
  const query = useGet("/v1/mount-tokens", { enabled });
  const mayTrust = !session.useValue()?.tenant;
  const hosts = tenant.data?.nodes.join(",") ?? "";
  const command = ({ name, filesystem }: { name: string; filesystem: string }) =>
    `plexus mount --cluster ${quote(hosts)} --token-file ${quote(`${name}.token`)} ${quote(filesystem)} /mnt`;
  async function create(values: Values) {
    const { text, optionalNumber } = values;
    const identity = {
      uid: optionalNumber("uid"),
      gid: optionalNumber("gid"),
      no_root_squash: text("identity") === "root",
    };
    const body = {
      name: text("name"),
      filesystem: text("filesystem"),
      path: text("path"),
      read_only: values.flag("read_only"),
      direct_writes: values.flag("direct_writes"),
      ...identity,
    };
    const made = await call(api.POST("/v1/mount-tokens", { body }));
    return (
      <>
        <Copyable label={`Token: save it on the client as ${made.name}.token`} text={made.token ?? ""} />
        <ShownOnce />
        <Copyable label="Client command" text={command(made)} />
      </>
    );
  }
  const add = (
    <Action label="Create token" icon={Plus} look="primary" submit="Create" run={create}>
      <Input label="Name" name="name" />
      <div className="columns">
        <FilesystemSelect />
        <Input label="Directory" name="path" defaultValue="/" hint="Mounts see nothing outside it." />
      </div>
      <IdentityFields />
      <Check label="Read-only" name="read_only" />
      {mayTrust && <Check label="Direct writes: faster, for trusted machines only" name="direct_writes" />}
    </Action>
  );
  const single = (
    <Empty icon={Ticket} title="Mount tokens need a cluster port">
      <p>Set the option cluster.listen, or create a cluster.</p>
      <p>
        Until then, other machines use <a href={link("exports")}>NFS</a> or <a href={link("shares")}>SMB</a>.
      </p>
    </Empty>
  );
  const table = (
    <Loaded query={query}>
      {({ tokens }) => (
        <Table
          rows={tokens}
          id={(it) => it.name}
          text={(it) => `${it.name} ${it.filesystem}`}
          empty={
            <Empty icon={Ticket} title="No mount tokens">
              A token lets a machine mount one directory with the plexus program.
            </Empty>
          }
          columns={[
            [
              "Name",
              (it) => (
                <>
                  {it.name}
                  <small>{dateTime(it.created)}</small>
                </>
              ),
              "name",
            ],
            ["Directory", (it) => <Location {...it} />],
            ["Access", (it) => <AccessBadge readOnly={it.read_only} />],
            ["Direct writes", (it) => (it.direct_writes ? "Yes" : "No")],
            ["Users", (it) => (it.uid != null ? `${it.uid}:${it.gid}` : it.root_squash ? "All but root" : "All")],
            ["Client command", (it) => <Copyable text={command(it)} />, "wide"],
          ]}
          actions={({ name }) => (
            <Remove
              verb="Revoke"
              what={`token ${name}`}
              run={() => call(api.DELETE("/v1/mount-tokens/{name}", { params: { path: { name } } }))}
            >
              <p>Its mounts are disconnected, and writes that they have not sent yet are lost.</p>
            </Remove>
          )}
        />
      )}
    </Loaded>
  );
  return (
    <Page
      title="Mount tokens"
      about="Encrypted FUSE mounts from other machines, which follow a fail-over by themselves."
      actions={enabled && add}
    >
      <Card>
        <Loaded query={tenant}>{() => (enabled ? table : single)}</Loaded>
      </Card>
    </Page>
  );
}
