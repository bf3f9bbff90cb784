// Console logins and API tokens.

import { Pencil, Plus, ShieldOff, Terminal } from "lucide-react";
import { api, call, session, useGet, useTenant, type Session } from "../api/client";
import { quote } from "../text/commands";
import { dateTime } from "../text/format";
import { Badge, Card, Empty, Page } from "../ui/basics";
import { Copyable, ShownOnce } from "../ui/copy";
import { Action, Remove, showForm } from "../ui/dialog";
import { Input, NewPassword, Select, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";
import { PASSWORD_LENGTH_MIN } from "./login";

type Role = Session["role"];

export const ROLE_NAMES: Record<Role, string> = {
  read_only: "Read-only",
  operator: "Operator",
  admin: "Administrator",
};

export const roleOf = (values: Values) => values.text("role") as Role;
export const RoleBadge = ({ role }: { role: Role }) => (
  <Badge tone={role === "admin" ? "info" : "neutral"}>{ROLE_NAMES[role]}</Badge>
);

export function RoleSelect({ role = "read_only" }: { role?: Role }) {
  const hint =
    "The read-only role sees the state and the settings, but no files, secrets or backups. An operator also replaces drives, takes snapshots and disconnects clients.";
  return <Select label="Role" name="role" defaultValue={role} hint={hint} options={Object.entries(ROLE_NAMES)} />;
}

export function changeOwnPassword() {
  showForm({
    title: "Change your password",
    submit: "Change and log out",
    run: async (values) => {
      await call(
        api.PUT("/v1/session/password", { body: { old_password: values.raw("old"), password: values.password() } }),
      );
      session.set(null);
      return "Changed your password";
    },
    children: (
      <>
        <Input label="Current password" name="old" type="password" autoComplete="current-password" />
        <NewPassword minLength={PASSWORD_LENGTH_MIN} />
      </>
    ),
  });
}

function Logins() {
  const [query, me] = [useGet("/v1/administrators"), session.useValue()?.name];
  const tenant = useTenant();
  const isMe = (name: string) => (tenant ? `${tenant}:${name}` : name) === me;
  async function create(values: Values) {
    const body = { name: values.text("name"), role: roleOf(values), password: values.password() };
    await call(api.POST("/v1/administrators", { body }));
    return `Created ${body.name}`;
  }
  const save = (name: string) => async (values: Values) => {
    const body = { role: roleOf(values), password: values.raw("password") || undefined };
    await call(api.PUT("/v1/administrators/{name}", { params: { path: { name } }, body }));
    if (isMe(name)) session.set(await call(api.GET("/v1/session")));
    return `Saved ${name}`;
  };
  const removeFactor = (name: string) => async () => {
    await call(api.DELETE("/v1/administrators/{name}/totp", { params: { path: { name } } }));
    return `Removed the second factor of ${name}`;
  };
  const add = (
    <Action label="Create login" icon={Plus} submit="Create" run={create}>
      <Input label="Name" name="name" hint={tenant && `The login name is ${tenant}:NAME.`} />
      <RoleSelect />
      <NewPassword minLength={PASSWORD_LENGTH_MIN} />
    </Action>
  );
  return (
    <Card title="Console logins" actions={add}>
      <Loaded query={query}>
        {({ administrators }) => (
          <Table
            rows={administrators}
            id={(it) => it.name}
            columns={[
              [
                "Name",
                (it) => (
                  <span className="inline">
                    {it.name}
                    {isMe(it.name) && <Badge>You</Badge>}
                    {it.locked && <Badge tone="warning">Locked out</Badge>}
                  </span>
                ),
                "name",
              ],
              ["Role", (it) => <RoleBadge role={it.role} />],
              ["Second factor", (it) => (it.totp ? <Badge tone="good">On</Badge> : "Off")],
              ["Created", (it) => dateTime(it.created)],
            ]}
            actions={({ name, role, totp }) => (
              <>
                {totp && !isMe(name) && (
                  <Action
                    label={`Remove the second factor of ${name}`}
                    icon={ShieldOff}
                    look="icon"
                    submit="Remove"
                    danger
                    run={removeFactor(name)}
                  >
                    <p>{name} is logged out, and can then log in with the password alone.</p>
                  </Action>
                )}
                <Action
                  label={`Edit login ${name}`}
                  basis={role}
                  icon={Pencil}
                  look="icon"
                  submit="Save"
                  run={save(name)}
                >
                  <RoleSelect role={role} />
                  <Input
                    label="New password"
                    name="password"
                    type="password"
                    autoComplete="new-password"
                    optional
                    minLength={PASSWORD_LENGTH_MIN}
                    hint="Saving also ends a lock-out."
                  />
                </Action>
                {!isMe(name) && (
                  <Remove
                    what={`login ${name}`}
                    run={() => call(api.DELETE("/v1/administrators/{name}", { params: { path: { name } } }))}
                  >
                    <p>{name} is logged out and cannot log in again.</p>
                  </Remove>
                )}
              </>
            )}
          />
        )}
      </Loaded>
    </Card>
  );
}

function Tokens() {
  const query = useGet("/v1/api-tokens");
  async function create(values: Values) {
    const body = { name: values.text("name"), role: roleOf(values), days: values.optionalNumber("days") };
    const token = (await call(api.POST("/v1/api-tokens", { body }))).token ?? "";
    return (
      <>
        <Copyable label="Token" text={token} />
        <ShownOnce />
        <Copyable
          label="Example"
          text={`curl -H ${quote(`Authorization: Bearer ${token}`)} ${quote(`${location.origin}/v1/status`)}`}
        />
      </>
    );
  }
  const add = (
    <Action label="Create token" icon={Plus} submit="Create" run={create}>
      <Input label="Name" name="name" />
      <RoleSelect />
      <Input label="Days until it expires" name="days" type="number" min={1} optional placeholder="Never" />
    </Action>
  );
  return (
    <Card title="API tokens" actions={add}>
      <Loaded query={query}>
        {({ tokens }) => (
          <Table
            rows={tokens}
            id={(it) => it.name}
            empty={
              <Empty icon={Terminal} title="No API tokens">
                Scripts and Prometheus use a token instead of a password.
              </Empty>
            }
            columns={[
              ["Name", (it) => it.name, "name"],
              ["Role", (it) => <RoleBadge role={it.role} />],
              ["Created", (it) => dateTime(it.created)],
              ["Expires", (it) => (it.expires == null ? "Never" : dateTime(it.expires))],
            ]}
            actions={({ name }) => (
              <Remove
                verb="Revoke"
                what={`token ${name}`}
                run={() => call(api.DELETE("/v1/api-tokens/{name}", { params: { path: { name } } }))}
              >
                <p>Requests with this token are refused from now on.</p>
              </Remove>
            )}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function Administrators() {
  return (
    <Page title="Administrators" about="The people and programs that may use this console and the API.">
      <Logins />
      <Tokens />
    </Page>
  );
}
