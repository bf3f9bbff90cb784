// The joined Active Directory domain or LDAP directory, and the roles of its groups.

import { BookUser, Globe, LogOut, Plus, Search, ShieldCheck, Stethoscope } from "lucide-react";
import { api, call, session, useGet } from "../api/client";
import { dateTime, NONE } from "../text/format";
import { Badge, Card, Empty, Facts, Notice, Page } from "../ui/basics";
import { Action, Remove } from "../ui/dialog";
import { Input, type Values } from "../ui/form";
import { AccountInput } from "../ui/picker";
import { Loaded, Table } from "../ui/table";
import { RoleBadge, RoleSelect, roleOf } from "./administrators";
import { credentials, Join, type Joined } from "./directory-join";
import { Policy } from "./directory-policy";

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

async function register(values: Values) {
  const body = { addresses: values.text("addresses") ? values.list("addresses") : undefined };
  const { addresses } = await call(api.POST("/v1/directory/register", { body }));
  return `Registered ${(addresses ?? []).join(", ")}`;
}

async function leave(values: Values) {
  await call(api.POST("/v1/directory/leave", { body: credentials(values) }));
  return "Left the directory";
}

/** Only a cluster administrator may join, leave or register in DNS. */
const useMayJoin = () => !session.useValue()?.tenant;

function State({ joined }: { joined: Joined }) {
  const mayJoin = useMayJoin();
  const actions = (
    <>
      <Action label="Look up a user" icon={Search} submit="Look up" run={lookUp}>
        <Input label="Name" name="name" />
      </Action>
      <Action operator label="Test" icon={Stethoscope} submit="Test" run={test}>
        <p>This node connects to each server.</p>
      </Action>
      {mayJoin && joined.kind !== "ldap" && (
        <Action label="Register in DNS" icon={Globe} submit="Register" run={register}>
          <p>This replaces the addresses of {joined.hosts[0]}.</p>
          <Input label="Addresses" name="addresses" optional placeholder="Those of this server" />
        </Action>
      )}
      {mayJoin && <Join kind={joined.kind} joined={joined} />}
      {mayJoin && (
        <Action label="Leave" icon={LogOut} submit="Leave" danger run={leave}>
          <p>The users of {joined.domain} lose all access. Their files stay.</p>
          {joined.kind !== "ldap" && (
            <div className="columns">
              <Input label="User" name="user" optional hint="To delete the computer account too." />
              <Input label="Password" name="password" type="password" optional />
            </div>
          )}
        </Action>
      )}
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
          ["Encryption", joined.transport === "kerberos" ? "Kerberos" : "TLS"],
          ["Search base", joined.base],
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
      <AccountInput label="Group" name="group" only="gid:" hint="A group of the directory." />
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
  const mayJoin = useMayJoin();
  const join = mayJoin && (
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
              <Policy isLdap={directory.kind === "ldap"} />
            </>
          ) : (
            <Card title="Domain" actions={join}>
              <Empty icon={BookUser} title="No directory is joined">
                {!mayJoin && "A cluster administrator can join one for this tenant. "}
                Joining opens no share: a share admits the users and groups that it names as NAME@DOMAIN.
              </Empty>
            </Card>
          )
        }
      </Loaded>
    </Page>
  );
}
