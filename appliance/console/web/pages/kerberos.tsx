// Kerberos: service keys, and the rules that map principals to users.

import { KeyRound, Pencil, Plus, Upload, UserCheck } from "lucide-react";
import { api, call, useGet, type Reply } from "../api/client";
import { Card, Empty, Facts, Message, Notice, Page } from "../ui/basics";
import { Action, Remove } from "../ui/dialog";
import { Input, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";

type Report = Reply<"/v1/kerberos">;

const KEYTAB_BYTES_MAX = 256 * 1024;

async function importKeytab(values: Values) {
  const file = values.file("keytab");
  if (file.size > KEYTAB_BYTES_MAX) throw new Error("This file is too large for a keytab.");
  const bytes = new Uint8Array(await file.arrayBuffer());
  const keytab = btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
  await call(api.POST("/v1/kerberos/keys", { body: { keytab } }));
  return `Imported ${file.name}`;
}

async function addRule(values: Values) {
  const body = { principal: values.text("principal"), user: values.optional("user") };
  await call(api.PUT("/v1/kerberos/rules", { body }));
  return `Saved the rule for ${body.principal}`;
}

async function setDomain(values: Values) {
  await call(api.PUT("/v1/kerberos", { body: { nfs_domain: values.text("nfs_domain") } }));
  return "Saved the NFS domain";
}

function State({ report }: { report: Report }) {
  const edit = (
    <Action label="Set NFS domain" basis={report.nfs_domain} icon={Pencil} submit="Save" run={setDomain}>
      <Input
        label="Domain"
        name="nfs_domain"
        defaultValue={report.nfs_domain}
        hint="As in idmapd.conf on the clients; auto for the directory's domain or the realm; none for numeric owners."
      />
    </Action>
  );
  return (
    <Card title="State" actions={edit}>
      {report.problem && (
        <Notice tone="critical">
          <Message text={report.problem} />
        </Notice>
      )}
      <Facts
        facts={[
          ["Tickets", report.enabled ? "Accepted" : "Not accepted"],
          ["Machine account", report.machine_principals.join(", ") || "None"],
          ["NFS owners", report.nfs_domain_in_use ? `NAME@${report.nfs_domain_in_use}` : "Numbers"],
        ]}
      />
    </Card>
  );
}

function Keys({ keys }: { keys: Report["keys"] }) {
  const of = (principal: string) => keys.filter((it) => it.principal === principal);
  const distinct = <T,>(values: T[]) => [...new Set(values)];
  const add = (
    <Action label="Import keytab" icon={Upload} submit="Import" run={importKeytab}>
      <Input label="Keytab" name="keytab" type="file" hint="Its keys replace the earlier ones of the same services." />
    </Action>
  );
  return (
    <Card title="Imported keys" actions={add}>
      <Table
        rows={distinct(keys.map((it) => it.principal))}
        id={(it) => it}
        text={(it) => it}
        empty={
          <Empty icon={KeyRound} title="No imported keys">
            An MIT KDC needs a keytab for nfs/HOST and cifs/HOST. Active Directory needs none.
          </Empty>
        }
        columns={[
          ["Service", (it) => it, "name"],
          ["Versions", (it) => distinct(of(it).map((key) => key.version)).join(", ")],
          ["Types", (it) => distinct(of(it).map((key) => key.encryption_type)).join(", "), "wide"],
        ]}
        actions={(principal) => (
          <Remove
            verb="Remove"
            what={`the keys of ${principal}`}
            run={() => call(api.DELETE("/v1/kerberos/keys", { params: { query: { principal } } }))}
          >
            <p>Tickets for this service are refused from now on.</p>
          </Remove>
        )}
      />
    </Card>
  );
}

function Rules({ rules }: { rules: Report["rules"] }) {
  const add = (
    <Action label="Add rule" icon={Plus} submit="Save" run={addRule}>
      <Input label="Principal" name="principal" hint="ann@EXAMPLE.COM, or *@EXAMPLE.COM for all users of a realm." />
      <Input label="User" name="user" optional hint="With *, leave it empty for the user of the principal's name." />
    </Action>
  );
  return (
    <Card title="Rules" actions={add}>
      <Table
        rows={rules}
        id={(it) => it.principal}
        text={(it) => `${it.principal} ${it.user ?? ""}`}
        empty={
          <Empty icon={UserCheck} title="No rules">
            Users of the joined directory need no rule. Other principals are refused without one.
          </Empty>
        }
        columns={[
          ["Principal", (it) => it.principal, "name"],
          ["User", (it) => it.user ?? "The user of the same name", "wide"],
        ]}
        actions={({ principal }) => (
          <Remove
            verb="Remove"
            what={`the rule for ${principal}`}
            run={() => call(api.DELETE("/v1/kerberos/rules", { params: { query: { principal } } }))}
          >
            <p>The sessions that depend on this rule end.</p>
          </Remove>
        )}
      />
    </Card>
  );
}

export function Kerberos() {
  const query = useGet("/v1/kerberos");
  return (
    <Page title="Kerberos" about="Tickets prove who the users of SMB and NFS are.">
      <Loaded query={query}>
        {(report) => (
          <>
            <State report={report} />
            <Keys keys={report.keys} />
            <Rules rules={report.rules} />
          </>
        )}
      </Loaded>
    </Page>
  );
}
