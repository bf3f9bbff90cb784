// The settings of the cluster, and the certificates of the console and of S3.

import { Pencil, RotateCcw } from "lucide-react";
import { useState } from "react";
import { api, call, messageOf, refresh, useGet, useIsAdmin, useTenant, type Reply } from "../api/client";
import { Badge, Button, Card, Message, Notice, Page } from "../ui/basics";
import { Action, Remove } from "../ui/dialog";
import { Input, Select, type Values } from "../ui/form";
import { Loaded, Table, type Column } from "../ui/table";
import { certificateText } from "./directory-join";

type Report = Reply<"/v1/settings">;
type Setting = Report["settings"][number];
type Certificate = Report["certificates"][number];

/** Each card, with the beginnings of its settings' names. The last takes the rest. */
const CARDS = [
  ["Networks", "clients."],
  ["SMB", "smb."],
  ["NFS", "nfs."],
  ["S3", "s3."],
  ["Local users", "users."],
  ["Console", "admin."],
  ["Storage", ""],
] as const;
const cardOf = (setting: Setting) => CARDS.find(([, prefix]) => setting.name.startsWith(prefix))?.[0];

const LABELS: Record<string, string> = {
  "clients.networks": "Networks that are served",
  "smb.listen": "SMB address",
  "smb.signing": "Signing",
  "smb.encryption": "Encryption",
  "smb.directory_leases": "Directory leases",
  "nfs.listen": "NFS address",
  "nfs.lease": "Lease time",
  "nfs.grace": "Grace period",
  "nfs.groups": "Source of groups",
  "nfs.version3": "NFSv3",
  "nfs.rpcbind": "Port mapper",
  "s3.listen": "HTTP address",
  "s3.tls_listen": "HTTPS address",
  "s3.region": "Region",
  "s3.domains": "Bucket domains",
  "s3.connections": "Connection limit",
  "s3.timeout": "Client timeout",
  "users.password_min": "Minimum password length",
  "admin.tls_listen": "Console address",
  "cluster.replace_after": "Replace a node after",
  "cluster.direct_io": "Direct I/O",
  "rebuild.rate": "Rebuild rate",
  "tier.wait": "Object store timeout",
  "scrub.period": "Scrub period",
};
const labelOf = (setting: Setting) => LABELS[setting.name] ?? setting.name;
const SERVICES = { admin: "console", s3: "S3" };

/** The text of a toast, or what the administrator has to do to keep a change of the console. */
function outcome(report: Report, done: string) {
  if (report.trial_seconds_left == null) return done;
  const listen = report.settings.find((it) => it.name === "admin.tls_listen")?.nodes[0]?.value ?? "";
  const address = `https://${listen.replace(/^(0\.0\.0\.0|\[::\])/, location.hostname)}/`;
  return (
    <Notice tone="warning">
      The change is undone in {report.trial_seconds_left} seconds.{" "}
      {listen === "none" ? (
        <Message text="To keep it, run `plexus settings confirm` on the server." />
      ) : (
        <>
          To keep it, open <a href={address}>{address}</a> and choose “Keep the change”.
        </>
      )}
    </Notice>
  );
}

/** Shown above every page while a change of the console waits for its confirmation. */
export function SettingsTrial() {
  const [isAdmin, tenant] = [useIsAdmin(), useTenant()];
  const left = useGet("/v1/settings", { enabled: isAdmin && !tenant }).data?.trial_seconds_left;
  const [error, setError] = useState<string>();
  if (!isAdmin || left == null) return null;
  const end = (path: "/v1/settings/confirm" | "/v1/settings/undo") => () => {
    setError(undefined);
    call(api.POST(path)).then(refresh, (error) => setError(messageOf(error)));
  };
  return (
    <Notice tone="warning">
      <p>The console has a new address or certificate. The former one returns in {left} seconds.</p>
      {error && <p role="alert">{error}</p>}
      <div className="actions">
        <Button label="Keep the change" look="primary" onClick={end("/v1/settings/confirm")} />
        <Button label="Undo the change" onClick={end("/v1/settings/undo")} />
      </div>
    </Notice>
  );
}

function State({ setting: { nodes, unit } }: { setting: Setting }) {
  const differs = new Set(nodes.map((it) => JSON.stringify({ ...it, node: 0 }))).size > 1;
  return (differs ? nodes : nodes.slice(0, 1)).map((it) => (
    <div key={it.node ?? 0}>
      {differs && `Node ${it.node}: `}
      <code>{it.value.replaceAll(",", ", ") || "none"}</code> {unit === "seconds" && "seconds "}
      {it.source === "file" && <Badge>Fixed in the configuration file</Badge>}
      {it.after_restart != null && <Badge tone="warning">{it.after_restart} after a restart</Badge>}
      {it.problem && <Notice tone="warning">Not in force: {it.problem}</Notice>}
    </div>
  ));
}

const COLUMNS: Column<Setting>[] = [
  ["Setting", labelOf, "name"],
  ["Value", (it) => <State setting={it} />, "wide"],
  ["Name", (it) => <code>{it.name}</code>],
];

function SettingActions({ setting }: { setting: Setting }) {
  const { name, accepts, unit, nodes } = setting;
  const label = labelOf(setting);
  const field = { label, name: "value", defaultValue: setting.value ?? nodes[0]?.value };
  const choices = /^("?\w+"?, )*"?\w+"? or "?\w+"?$/.test(accepts) && accepts.replaceAll('"', "").split(/, | or /);
  const save = async (values: Values) =>
    outcome(await call(api.PATCH("/v1/settings", { body: { set: { [name]: values.text("value") } } })), "Saved");
  const reset = async () => outcome(await call(api.PATCH("/v1/settings", { body: { reset: [name] } })), "Reset");
  return (
    <>
      {setting.value != null && (
        <Action
          label={`Reset ${label}`}
          basis={[setting.value]}
          icon={RotateCcw}
          look="icon"
          submit="Reset"
          run={reset}
        >
          <p>Every node returns to its default.</p>
        </Action>
      )}
      <Action label={`Change ${label}`} basis={[setting.value]} icon={Pencil} look="icon" submit="Save" run={save}>
        <p>{setting.description}</p>
        {choices ? (
          <Select {...field} options={choices.map((it) => [it, it])} />
        ) : (
          <Input {...field} required={false} hint={`It takes ${accepts}${unit && ` (${unit})`}.`} />
        )}
        {!setting.live && <Notice>This takes effect when a node restarts.</Notice>}
        {choices && name.startsWith("smb.") && <Notice>SMB clients are disconnected, and connect again.</Notice>}
        {nodes.some((it) => it.source === "file") && (
          <Notice tone="warning">A node whose configuration file has this option keeps the value of its file.</Notice>
        )}
      </Action>
    </>
  );
}

const CERTIFICATE_COLUMNS: Column<Certificate>[] = [
  ["For", (it) => <Message text={SERVICES[it.service]} />, "name"],
  [
    "Certificate",
    ({ uploaded, overridden }) => (
      <>
        {uploaded
          ? `${uploaded.names.join(", ") || uploaded.subject}, issued by ${uploaded.issuer} `
          : !overridden && "Self-signed"}
        {overridden && <Badge>Fixed in a configuration file</Badge>}
      </>
    ),
    "wide",
  ],
  ["Expires", ({ uploaded }) => uploaded && new Date(uploaded.expires * 1000).toLocaleDateString()],
];

function CertificateActions({ certificate: { service, uploaded } }: { certificate: Certificate }) {
  const [params, what] = [{ path: { service } }, `the ${SERVICES[service]} certificate`];
  async function upload(values: Values) {
    const body = {
      content: (await certificateText(values.file("chain"))) ?? "",
      private_key: await certificateText(values.file("key")),
      password: values.raw("password") || undefined,
    };
    return outcome(await call(api.PUT("/v1/certificates/{service}", { params, body })), `Replaced ${what}`);
  }
  return (
    <>
      <Action label="Upload" title={`Upload ${what}`} look="small" submit="Upload" run={upload}>
        <Input
          label="Certificate"
          name="chain"
          type="file"
          hint="A PEM or DER file with the certificate, followed by its intermediates, or a .pfx file. All nodes use it."
        />
        <Input
          label="Private key"
          name="key"
          type="file"
          optional
          hint="A PEM or DER file without a passphrase. Not needed if the key is in the first file."
        />
        <Input label="Password of a .pfx file" name="password" type="password" autoComplete="new-password" optional />
      </Action>
      {uploaded && (
        <Remove verb="Remove" what={what} run={() => call(api.DELETE("/v1/certificates/{service}", { params }))}>
          <p>
            Every node returns to its self-signed certificate.{" "}
            {service === "admin" && "Then reload this page and keep the change, or it is undone."}
          </p>
        </Remove>
      )}
    </>
  );
}

export function Settings() {
  const query = useGet("/v1/settings");
  const restart = query.data?.settings.some((it) => it.nodes[0]?.after_restart != null) && (
    <Action
      label="Restart to apply"
      look="primary"
      submit="Restart"
      run={() => call(api.POST("/v1/settings/restart")).then(() => "Restarting")}
    >
      <p>
        Plexus restarts on this server, and its clients are disconnected briefly. In a cluster, do this in the console
        of each node, one after the other, and only while the cluster is healthy.
      </p>
    </Action>
  );
  return (
    <Page title="Settings" about="Protocols, addresses and certificates of all nodes." actions={restart}>
      <Loaded query={query}>
        {({ settings, certificates, unreachable }) => (
          <>
            {unreachable.length > 0 && (
              <Notice tone="warning">
                These nodes do not answer, and take the settings when they are back: {unreachable.join(", ")}.
              </Notice>
            )}
            {CARDS.map(([title]) => (
              <Card key={title} title={title}>
                <Table
                  rows={settings.filter((it) => cardOf(it) === title)}
                  id={(it) => it.name}
                  columns={COLUMNS}
                  actions={(it) => <SettingActions setting={it} />}
                />
              </Card>
            ))}
            <Card title="Certificates">
              <Table
                rows={certificates}
                id={(it) => it.service}
                columns={CERTIFICATE_COLUMNS}
                actions={(it) => <CertificateActions certificate={it} />}
              />
            </Card>
          </>
        )}
      </Loaded>
    </Page>
  );
}
