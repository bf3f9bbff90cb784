// The roles for which STS issues temporary S3 keys.

import { Ban, Pencil, Plus, Timer } from "lucide-react";
import { api, call, session, useGet, type Reply } from "../api/client";
import { Card, Empty } from "../ui/basics";
import { Copyable } from "../ui/copy";
import { Action, Remove } from "../ui/dialog";
import { Input, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";

type Settings = Reply<"/v1/s3/roles">["roles"][number]["settings"];

const claimsText = (role?: Settings) =>
  Object.entries(role?.claims ?? {})
    .map(([name, value]) => `${name}=${value}`)
    .join("; ");

function parseClaims(text: string) {
  const claims = new Map<string, string>();
  for (const pair of text.split(/\s*;\s*/).filter(Boolean)) {
    const at = pair.indexOf("=");
    if (at < 1 || claims.has(pair.slice(0, at))) throw new Error("Write each claim once, as CLAIM=VALUE.");
    claims.set(pair.slice(0, at), pair.slice(at + 1));
  }
  return Object.fromEntries(claims);
}

async function save(name: string, values: Values, old?: Settings) {
  const issuer = values.optional("issuer");
  const body = {
    account: values.text("account"),
    trusted_accounts: values.names("trusted"),
    max_seconds: 60 * values.number("minutes"),
    issuer,
    audience: values.optional("audience"),
    claims: parseClaims(values.text("claims")),
    ca_certificate:
      issuer && ((await values.file("ca").text()) || (issuer === old?.issuer ? old.ca_certificate : null)),
  };
  await call(api.PUT("/v1/s3/roles/{name}", { params: { path: { name } }, body }));
  return `Saved role ${name}`;
}

function Fields({ role }: { role?: Settings }) {
  const mayNameIssuer = !session.useValue()?.tenant;
  return (
    <>
      <div className="columns">
        <Input label="Acts as account" name="account" defaultValue={role?.account} />
        <Input
          label="Longest validity in minutes"
          name="minutes"
          type="number"
          min={15}
          max={720}
          defaultValue={Math.floor((role?.max_seconds ?? 3600) / 60)}
        />
      </div>
      <Input
        label="Trusted accounts"
        name="trusted"
        optional
        defaultValue={role?.trusted_accounts?.join(", ")}
        hint="They may call AssumeRole. Separate them by commas."
      />
      {(mayNameIssuer || role?.issuer) && (
        <>
          <div className="columns">
            <Input
              label="Issuer"
              name="issuer"
              type="url"
              optional
              defaultValue={role?.issuer ?? ""}
              hint="For AssumeRoleWithWebIdentity."
            />
            <Input label="Audience" name="audience" optional defaultValue={role?.audience ?? ""} />
          </div>
          <Input
            label="Claims"
            name="claims"
            optional
            defaultValue={claimsText(role)}
            hint="CLAIM=VALUE, separated by semicolons. A token must have them all."
          />
          <Input label="The issuer's authority (PEM)" name="ca" type="file" optional />
        </>
      )}
    </>
  );
}

export function S3Roles() {
  const query = useGet("/v1/s3/roles");
  async function create(values: Values) {
    const name = values.text("name");
    // The route also replaces a role, which this must not do.
    if (query.data?.roles.some((it) => it.name === name)) throw new Error(`The role ${name} exists already.`);
    return save(name, values);
  }
  const revoke = (name: string) => async () => {
    await call(api.POST("/v1/s3/roles/{name}/revoke", { params: { path: { name } } }));
    return `Revoked the keys of ${name}`;
  };
  const add = (
    <Action label="Create role" basis={null} icon={Plus} submit="Create" run={create}>
      <Input label="Name" name="name" />
      <Fields />
    </Action>
  );
  return (
    <Card title="Roles for temporary keys" actions={add}>
      <Loaded query={query}>
        {({ roles }) => (
          <Table
            rows={roles}
            id={(it) => it.name}
            empty={
              <Empty icon={Timer} title="No roles">
                A client assumes a role through STS, and gets a key that expires.
              </Empty>
            }
            columns={[
              ["Name", (it) => it.name, "name"],
              ["ARN", (it) => <Copyable text={it.arn} />],
              ["Acts as", (it) => it.settings.account],
              [
                "Trusts",
                ({ settings: it }) =>
                  [...(it.trusted_accounts ?? []), ...(it.issuer ? [`${it.issuer} (${claimsText(it)})`] : [])].join(
                    ", ",
                  ),
                "wide",
              ],
            ]}
            actions={({ name, settings }) => (
              <>
                <Action
                  label={`Edit role ${name}`}
                  basis={settings}
                  icon={Pencil}
                  look="icon"
                  submit="Save"
                  run={(values) => save(name, values, settings)}
                >
                  <Fields role={settings} />
                  <p>A change revokes the keys of this role.</p>
                </Action>
                <Action
                  operator
                  label={`Revoke the keys of ${name}`}
                  icon={Ban}
                  look="icon"
                  submit="Revoke"
                  danger
                  run={revoke(name)}
                >
                  <p>All keys that were issued so far are refused. Trusted clients can get new ones.</p>
                </Action>
                <Remove
                  verb="Remove"
                  what={`role ${name}`}
                  run={() => call(api.DELETE("/v1/s3/roles/{name}", { params: { path: { name } } }))}
                >
                  <p>Its keys are refused from now on.</p>
                </Remove>
              </>
            )}
          />
        )}
      </Loaded>
    </Card>
  );
}
