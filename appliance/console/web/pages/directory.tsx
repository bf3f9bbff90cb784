// The joined Active Directory domain or LDAP directory, and the roles of its groups.

import { BookUser, LogOut, Plus, Search, ShieldCheck, Stethoscope } from "lucide-react";
import { api, call, useGet, type Reply } from "../api/client";
import { dateTime, NONE } from "../text/format";
import { Badge, Card, Empty, Facts, Notice, Page } from "../ui/basics";
import { Action, Remove } from "../ui/dialog";
import { Check, Input, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";
import { RoleBadge, RoleSelect, roleOf } from "./administrators";

type Joined = NonNullable<Reply<"/v1/directory">["directory"]>;

const credentials = (values: Values) => ({
  user: values.optional("user"),
  password: values.raw("password") || undefined,
});

function Join({ kind }: { kind: Joined["kind"] }) {
  const isLdap = kind === "ldap";
  async function join(values: Values) {
    const body = {
      ...credentials(values),
      kind,
      domain: values.text("domain"),
      servers: values.list("servers"),
      ca_content: (await values.file("ca").text()) || undefined,
      base: values.optional("base"),
      id_mapping: values.optional("mapping"),
      name: values.optional("name"),
      aliases: values.list("aliases"),
      reuse_account: values.flag("reuse"),
    };
    const { warnings } = await call(api.POST("/v1/directory/join", { body }));
    return [`Joined ${body.domain}`, ...(warnings ?? [])].join("; ");
  }
  return (
    <Action label={isLdap ? "Join an LDAP directory" : "Join Active Directory"} icon={Plus} submit="Join" run={join}>
      <Input label="Domain" name="domain" placeholder="corp.example.com" />
      <div className="columns">
        <Input
          label="User"
          name="user"
          optional={isLdap}
          hint={isLdap ? "The distinguished name to read as." : "It may create computers, and is not stored."}
        />
        <Input label="Password" name="password" type="password" optional={isLdap} />
      </div>
      <Input label="Servers" name="servers" optional placeholder="Those in DNS" />
      <Input label="Certificate authority" name="ca" type="file" optional hint="A PEM file, for TLS." />
      <Input label="Search base" name="base" optional placeholder="The whole domain" />
      {!isLdap && (
        <>
          <Input
            label="Id mapping"
            name="mapping"
            defaultValue="sssd"
            hint="What your Linux workstations use: sssd, rid:FIRST-LAST or rfc2307."
          />
          <div className="columns">
            <Input label="Computer name" name="name" defaultValue="PLEXUS" maxLength={15} />
            <Input label="Further DNS names" name="aliases" optional />
          </div>
          <Check label="Take over an existing computer of that name" name="reuse" />
        </>
      )}
    </Action>
  );
}

async function test() {
  const { servers } = await call(api.POST("/v1/directory/test"));
  return <Facts facts={servers.map((it) => [it.server, it.error ?? "Works"])} />;
}

async function lookUp(values: Values) {
  const user = await call(api.GET("/v1/identity", { params: { query: { name: values.text("name") } } }));
  return (
    <Facts
      facts={[
        ["Name", user.enabled ? user.name : `${user.name} (disabled)`],
        ["Defined in", user.dn ?? user.source],
        ["User id", user.uid],
        ["Group id", user.gid],
        ["Groups", user.groups.map((it) => it.name ?? it.gid).join(", ")],
      ]}
    />
  );
}

async function leave(values: Values) {
  await call(api.POST("/v1/directory/leave", { body: credentials(values) }));
  return "Left the directory";
}

function State({ joined }: { joined: Joined }) {
  const actions = (
    <>
      <Action label="Look up a user" icon={Search} submit="Look up" run={lookUp}>
        <Input label="Name" name="name" />
      </Action>
      <Action label="Test" icon={Stethoscope} submit="Test" run={test}>
        <p>This node connects to each server.</p>
      </Action>
      <Action label="Leave" icon={LogOut} submit="Leave" danger run={leave}>
        <p>The users of {joined.domain} lose all access. Their files stay.</p>
        {joined.kind !== "ldap" && (
          <div className="columns">
            <Input label="User" name="user" optional hint="To delete the computer account too." />
            <Input label="Password" name="password" type="password" optional />
          </div>
        )}
      </Action>
    </>
  );
  const state = <Badge tone={joined.outage ? "critical" : "good"}>{joined.outage ? "Offline" : "Online"}</Badge>;
  return (
    <Card title={joined.domain} actions={actions}>
      {joined.outage && <Notice tone="critical">{joined.outage}</Notice>}
      <Facts
        facts={[
          ["State", state],
          ["Server", joined.server ?? NONE],
          ["Account", joined.account ?? "Anonymous"],
          ["Id mapping", joined.id_mapping],
          ["Changes apply within", `${joined.cache_seconds} s`],
          ["Password changed", joined.password_changed == null ? NONE : dateTime(joined.password_changed)],
        ]}
      />
    </Card>
  );
}

function Roles({ roles }: Pick<Joined, "roles">) {
  async function grant(values: Values) {
    await call(api.PUT("/v1/directory/roles", { body: { group: values.text("group"), role: roleOf(values) } }));
    return `Gave ${values.text("group")} a role`;
  }
  const add = (
    <Action label="Give a group a role" icon={Plus} submit="Save" run={grant}>
      <Input label="Group" name="group" />
      <RoleSelect />
    </Action>
  );
  return (
    <Card title="Console logins" actions={add}>
      <Table
        rows={roles}
        id={(it) => it.group}
        empty={
          <Empty icon={ShieldCheck} title="No group has a role">
            The members of a group with a role log in here as NAME@DOMAIN.
          </Empty>
        }
        columns={[
          ["Group", (it) => it.group, "name"],
          ["Role", (it) => <RoleBadge role={it.role} />],
        ]}
        actions={({ group }) => (
          <Remove
            verb="Revoke"
            what={`the role of ${group}`}
            run={() => call(api.DELETE("/v1/directory/roles", { params: { query: { group } } }))}
          >
            <p>Members without another role are logged out.</p>
          </Remove>
        )}
      />
    </Card>
  );
}

export function Directory() {
  const query = useGet("/v1/directory");
  const join = (
    <>
      <Join kind="active_directory" />
      <Join kind="ldap" />
    </>
  );
  return (
    <Page title="Directory" about="Users and groups from Active Directory or LDAP.">
      <Loaded query={query}>
        {({ directory }) =>
          directory ? (
            <>
              <State joined={directory} />
              <Roles roles={directory.roles} />
            </>
          ) : (
            <Card title="Domain" actions={join}>
              <Empty icon={BookUser} title="No directory is joined">
                Joining opens no share: a share admits the users and groups that it names as NAME@DOMAIN.
              </Empty>
            </Card>
          )
        }
      </Loaded>
    </Page>
  );
}
