// The joined directory's trusted domains, SID history and low group ids.

import { BookUser, Pencil, Plus } from "lucide-react";
import { api, call, useGet, type Reply } from "../api/client";
import { Badge, Card, Empty, Facts } from "../ui/basics";
import { Action, Remove } from "../ui/dialog";
import { Check, Input, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";

type Settings = Reply<"/v1/directory/policy">;

async function addTrust(values: Values) {
  const body = { domain: values.text("domain"), id_mapping: values.optional("mapping") };
  await call(api.PUT("/v1/directory/trusts", { body }));
  return `Added ${body.domain}`;
}

function Trusts({ trusts }: Pick<Settings, "trusts">) {
  const add = (
    <Action label="Add a domain" icon={Plus} submit="Add" run={addTrust}>
      <Input label="Domain" name="domain" placeholder="emea.example.com" hint="The joined domain must trust it." />
      <Input
        label="Id mapping"
        name="mapping"
        optional
        placeholder="sssd"
        hint="sssd or rid:FIRST-LAST. It cannot be changed later."
      />
    </Action>
  );
  return (
    <Card title="Trusted domains" actions={add}>
      <Table
        rows={trusts}
        id={(it) => it.sid}
        empty={
          <Empty icon={BookUser} title="No other domain is accepted">
            Add trusted and child domains before you copy files whose permissions name their users.
          </Empty>
        }
        columns={[
          ["Domain", (it) => it.domain, "name"],
          ["Short name", (it) => it.short_name],
          ["Id mapping", (it) => it.id_mapping],
          ["State", (it) => (it.enabled ? <Badge tone="good">Accepted</Badge> : <Badge>Removed</Badge>)],
        ]}
        actions={({ domain, enabled }) =>
          enabled && (
            <Remove
              verb="Remove"
              what={`domain ${domain}`}
              run={() => call(api.DELETE("/v1/directory/trusts", { params: { query: { domain } } }))}
            >
              <p>Its users lose all access. Their files stay, and its ids stay reserved.</p>
            </Remove>
          )
        }
      />
    </Card>
  );
}

async function save(values: Values) {
  const body = { sid_history: values.flag("history"), lowest_gid: values.number("gid") };
  await call(api.PUT("/v1/directory/policy", { body }));
  return "Saved the policy";
}

function Ids({ settings, isLdap }: { settings: Settings; isLdap: boolean }) {
  const change = (
    <Action
      label="Change the policy"
      basis={[settings.sid_history, settings.lowest_gid]}
      icon={Pencil}
      submit="Save"
      run={save}
    >
      {!isLdap && (
        <Check
          label="Use SID history"
          name="history"
          defaultChecked={settings.sid_history}
          hint="An old SID in copied permissions stands for the migrated account."
        />
      )}
      <Input
        label="Lowest group id"
        name="gid"
        type="number"
        min={1}
        max={1000}
        defaultValue={settings.lowest_gid}
        hint="A smaller gidNumber gives no rights."
      />
    </Action>
  );
  const facts: [string, string | number][] = [["Lowest group id", settings.lowest_gid]];
  if (!isLdap) facts.push(["SID history", settings.sid_history ? "On" : "Off"]);
  return (
    <Card title="Policy" actions={change}>
      <Facts facts={facts} />
    </Card>
  );
}

export function Policy({ isLdap }: { isLdap: boolean }) {
  const query = useGet("/v1/directory/policy");
  return (
    <Loaded query={query}>
      {(settings) => (
        <>
          {!isLdap && <Trusts trusts={settings.trusts} />}
          <Ids settings={settings} isLdap={isLdap} />
        </>
      )}
    </Loaded>
  );
}
