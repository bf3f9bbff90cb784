// The OpenID Connect provider of the console, and the claims that give a role.

import { LogIn, Pencil, Plus } from "lucide-react";
import { api, call, useGet, type Reply } from "../api/client";
import { Card, Empty, Facts, Page } from "../ui/basics";
import { Copyable } from "../ui/copy";
import { Action, Remove } from "../ui/dialog";
import { Input, Select, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";
import { RoleBadge, roleOf, RoleSelect } from "./administrators";

type Oidc = Reply<"/v1/oidc">;

function Provider({ provider }: Pick<Oidc, "provider">) {
  async function save(values: Values) {
    const body = {
      issuer: values.text("issuer"),
      client_id: values.text("client"),
      client_secret: values.optional("secret"),
      scopes: values.list("scopes"),
      ca_certificate: (await values.file("ca").text()) || provider?.ca_certificate,
    };
    await call(api.PUT("/v1/oidc", { body }));
    return "Saved the provider";
  }
  const unchanged = provider ? "Leave it empty to keep the present one." : undefined;
  const actions = (
    <>
      <Action
        label={provider ? "Edit provider" : "Set provider"}
        basis={[provider]}
        icon={provider ? Pencil : Plus}
        submit="Save"
        run={save}
      >
        <Copyable
          label="Register this redirect URI at the provider, for login and logout"
          text={`${location.origin}/`}
        />
        <Input label="Issuer" name="issuer" type="url" defaultValue={provider?.issuer} readOnly={!!provider} />
        <div className="columns">
          <Input label="Client ID" name="client" defaultValue={provider?.client_id} />
          <Input
            label="Client secret"
            name="secret"
            type="password"
            autoComplete="new-password"
            optional
            hint={unchanged}
          />
        </div>
        <Input
          label="Scopes"
          name="scopes"
          defaultValue={provider?.scopes?.join(" ") ?? "profile email"}
          hint="Some providers send groups only for the scope “groups”."
        />
        <Input label="The provider's authority (PEM)" name="ca" type="file" optional hint={unchanged} />
        {provider && <p>Saving logs out everybody who came through the provider.</p>}
      </Action>
      {provider && (
        <Remove verb="Remove" what="the provider" run={() => call(api.DELETE("/v1/oidc"))}>
          <p>Its users are logged out, and the roles of all claims are removed.</p>
        </Remove>
      )}
    </>
  );
  return (
    <Card title="Provider" actions={actions}>
      {provider ? (
        <Facts
          facts={[
            ["Issuer", provider.issuer],
            ["Client ID", provider.client_id],
            ["Scopes", provider.scopes?.join(" ")],
          ]}
        />
      ) : (
        <Empty icon={LogIn} title="No provider">
          Local administrators can log in with or without one.
        </Empty>
      )}
    </Card>
  );
}

function ScopeSelect() {
  const tenants = useGet("/v1/tenants").data?.tenants.filter((it) => it.name !== "default") ?? [];
  const options = tenants.map(({ name }): [string, string] => [name, `Tenant ${name}`]);
  return <Select label="Applies to" name="tenant" options={[["", "The cluster"], ...options]} />;
}

function Roles({ roles }: Pick<Oidc, "roles">) {
  async function grant(values: Values) {
    const body = { claim: values.text("claim"), value: values.text("value"), role: roleOf(values) };
    await call(api.PUT("/v1/oidc/roles", { params: { query: { tenant: values.optional("tenant") } }, body }));
    return `Saved the role of ${body.value}`;
  }
  const add = (
    <Action label="Give a claim a role" icon={Plus} submit="Save" run={grant}>
      <div className="columns">
        <Input label="Claim" name="claim" defaultValue="groups" hint="Choose one that users cannot edit." />
        <Input label="Value" name="value" />
      </div>
      <RoleSelect />
      <ScopeSelect />
    </Action>
  );
  return (
    <Card title="Roles" actions={add}>
      <Table
        rows={roles}
        id={(it) => `${it.claim}=${it.value}`}
        empty={<Empty icon={LogIn} title="No user of the provider can log in yet" />}
        columns={[
          ["Claim", (it) => it.claim],
          ["Value", (it) => it.value, "name"],
          ["Role", (it) => <RoleBadge role={it.role} />],
          ["Applies to", (it) => (it.tenant ? `Tenant ${it.tenant}` : "The cluster")],
        ]}
        actions={({ claim, value }) => (
          <Remove
            verb="Revoke"
            what={`the role of ${value}`}
            run={() => call(api.DELETE("/v1/oidc/roles", { params: { query: { claim, value } } }))}
          >
            <p>Those who are logged in lose it at once.</p>
          </Remove>
        )}
      />
    </Card>
  );
}

export function SignOn() {
  const query = useGet("/v1/oidc");
  return (
    <Page title="Single sign-on" about="Lets the users of an OpenID Connect provider log in to this console.">
      <Loaded query={query}>
        {({ provider, roles }) => (
          <>
            <Provider provider={provider} />
            {provider && <Roles roles={roles} />}
          </>
        )}
      </Loaded>
    </Page>
  );
}
