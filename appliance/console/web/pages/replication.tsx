// The filesystems that are sent to another site or received from one, and failing over between them.

import * as icons from "lucide-react";
import { api, call, session, useGet, type Reply } from "../api/client";
import { bytes, duration, NONE, sentence } from "../text/format";
import { Badge, Card, Empty, Facts, Notice, Page } from "../ui/basics";
import { Copyable, ShownOnce } from "../ui/copy";
import { Action, Remove } from "../ui/dialog";
import { Check, FilesystemSelect, Input, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";
import { FILESYSTEM_NAME } from "./filesystems";

type Report = Reply<"/v1/replications">["replications"][number];
type Carried = Reply<"/v1/replicas/{name}/settings">;

const [MINUTE, HOUR, DAY, MIB] = [60, 3600, 86400, 1 << 20];
const POLICY = [
  ["keep_seconds", "Keep every snapshot, in hours", HOUR, DAY],
  ["keep_daily_seconds", "Keep the last of each day, in days", DAY, 30 * DAY],
  ["lock_seconds", "Lock new snapshots against all administrators, in days", DAY, 0],
  ["alert_seconds", "Alert at a lag of, in hours", HOUR, DAY],
] as const;
const AMOUNT = { type: "number", min: 0, step: "any" };

const at = (name: string) => ({ params: { path: { name } } });

function scaled(values: Values, name: string, unit: number) {
  const value = values.optionalNumber(name);
  return value === undefined ? undefined : Math.round(value * unit);
}

const policyOf = (values: Values) =>
  Object.fromEntries(POLICY.map(([name, , unit]) => [name, scaled(values, name, unit)]));

/** An empty field keeps its value. */
function PolicyFields({ policy }: { policy?: Report["policy"] }) {
  return POLICY.map(([name, label, unit, initial]) => (
    <Input
      key={name}
      label={label}
      name={name}
      optional
      placeholder={String((policy?.[name] ?? initial) / unit)}
      {...AMOUNT}
    />
  ));
}

function SourceFields({ source }: { source?: Report["source"] }) {
  return (
    <>
      <Input label="Nodes of the receiver" name="to" defaultValue={source?.to.join(", ")} hint="HOST or HOST:PORT." />
      <Input label="Token" name="token" type="password" optional={!!source} hint="From “Receive a replica” there." />
      <div className="columns">
        <Input
          label="Every, in minutes"
          name="every"
          defaultValue={(source?.every_seconds ?? 300) / MINUTE}
          {...AMOUNT}
        />
        <Input
          label="Limit in MiB/s"
          name="bandwidth"
          hint="0 for none."
          defaultValue={(source?.bandwidth ?? 0) / MIB}
          {...AMOUNT}
        />
      </div>
      <Input label="Alert at a lag of, in minutes" name="alert" optional {...AMOUNT} />
      <Check
        label="Send local users and groups, with their password hashes"
        name="users"
        defaultChecked={source?.users}
      />
    </>
  );
}

const sourceOf = (values: Values, old?: Report["source"]) => ({
  // New addresses are tested, which would fail during an outage.
  to: values.list("to").join() === old?.to.join() ? undefined : values.list("to"),
  token: values.optional("token"),
  every_seconds: scaled(values, "every", MINUTE),
  bandwidth: scaled(values, "bandwidth", MIB),
  alert_seconds: scaled(values, "alert", MINUTE),
  users: values.flag("users"),
  paused: values.flag("paused"),
});

async function create(values: Values) {
  await call(api.POST("/v1/replications/{name}", { ...at(values.text("filesystem")), body: sourceOf(values) }));
  return `Replicating ${values.text("filesystem")}`;
}

async function accept(values: Values) {
  const body = {
    replace: values.flag("replace"),
    retained: values.flag("retained"),
    encrypted: values.flag("encrypted"),
    policy: policyOf(values),
  };
  const { token, kept } = await call(api.POST("/v1/replicas/{name}", { ...at(values.text("name")), body }));
  return (
    <>
      <Copyable label="Token for the source" text={token} />
      <ShownOnce />
      {kept && <Notice>What the filesystem held is kept in the snapshot {kept}.</Notice>}
    </>
  );
}

function SourceActions({ report: { filesystem: name, state, source } }: { report: Report }) {
  const save = (values: Values) =>
    call(api.PATCH("/v1/replications/{name}", { ...at(name), body: sourceOf(values, source) })).then(
      () => `Changed the replication of ${name}`,
    );
  const send = (verb: "sync" | "switch") => () =>
    call(api.POST(`/v1/replications/{name}/${verb}`, at(name))).then((it) => `Sending ${it.snapshot}`);
  return (
    <>
      <Action
        label="Change"
        basis={[source?.to, source?.every_seconds, source?.bandwidth, source?.users, state === "paused"]}
        icon={icons.Settings}
        submit="Save"
        run={save}
      >
        <SourceFields source={source} />
        <Check label="Paused" name="paused" defaultChecked={state === "paused"} />
      </Action>
      {state === "sending" && (
        <>
          <Action label="Send now" icon={icons.RefreshCw} submit="Send" operator run={send("sync")}>
            <p>Takes a snapshot of {name}, and sends it.</p>
          </Action>
          <Action label="Switch over" icon={icons.ArrowRightLeft} submit="Switch" danger run={send("switch")}>
            <p>{name} becomes read-only here. When its state is “Switched”, promote the replica at the other site.</p>
          </Action>
        </>
      )}
    </>
  );
}

function CarriedTable({ settings, applied }: Carried & { applied: boolean }) {
  return (
    <Table
      rows={settings}
      id={(it) => `${it.kind} ${it.name}`}
      empty={<Empty icon={icons.Share2} title="No settings have come along" />}
      columns={[
        ["Setting", (it) => `${sentence(it.kind)} ${it.name}`, "name"],
        applied
          ? [
              "Result",
              (it) => (it.skipped ? `Skipped: ${it.skipped}` : `Switched on${it.adjusted ? `; ${it.adjusted}` : ""}`),
            ]
          : ["Details", (it) => it.details],
      ]}
    />
  );
}

function ReplicaActions({ report: { filesystem: name, state, snapshot, policy } }: { report: Report }) {
  const retain = (values: Values) =>
    call(api.PATCH("/v1/replicas/{name}", { ...at(name), body: policyOf(values) })).then(
      () => `Changed the policy of ${name}`,
    );
  async function carried(values: Values) {
    const [route, applied] = ["/v1/replicas/{name}/settings" as const, values.flag("activate")];
    const found = applied ? await call(api.POST(route, at(name))) : await call(api.GET(route, at(name)));
    return <CarriedTable {...found} applied={applied} />;
  }
  async function rehearse(values: Values) {
    const [params, body] = [{ path: { name, snapshot: snapshot ?? "" } }, { name: values.text("clone") }];
    await call(api.POST("/v1/filesystems/{name}/snapshots/{snapshot}/clones", { params, body }));
    return `Created ${body.name}`;
  }
  return (
    <>
      <Action label="Shares and users" icon={icons.Share2} submit="Continue" run={carried}>
        <p>Shows the shares, exports, quotas, users and groups that have come from the source.</p>
        <Check label="Switch them on" name="activate" hint="Nothing that exists here is changed." />
      </Action>
      {state !== "promoted" && snapshot && (
        <Action label="Rehearse" icon={icons.Copy} submit="Create" run={rehearse}>
          <Input label="Name of the writable clone" name="clone" {...FILESYSTEM_NAME} />
        </Action>
      )}
      {state === "receiving" && (
        <>
          <Action label="Retention" basis={[policy]} icon={icons.History} submit="Save" run={retain}>
            <PolicyFields policy={policy} />
          </Action>
          <Remove
            verb="Revoke"
            what={`the token of ${name}`}
            run={() => call(api.DELETE("/v1/replicas/{name}/token", at(name)))}
          >
            <p>No more snapshots arrive, and none expires.</p>
          </Remove>
        </>
      )}
    </>
  );
}

function Actions({ report }: { report: Report }) {
  const { filesystem: name, state, source } = report;
  async function promote(values: Values) {
    await call(
      api.POST("/v1/replicas/{name}/promote", { params: { path: { name }, query: { force: values.flag("force") } } }),
    );
    return `${name} is writable`;
  }
  return (
    <>
      {source ? <SourceActions report={report} /> : <ReplicaActions report={report} />}
      {!["sending", "paused", "promoted"].includes(state) && (
        <Action label="Promote" icon={icons.ArrowUpFromLine} submit="Promote" danger run={promote}>
          <p>{name} becomes writable, and receives no more snapshots. Clients must not write at the other site.</p>
          {!source && <p>{report.snapshot ? `It has the files of ${report.snapshot}.` : "No snapshot has arrived."}</p>}
          <Check
            label="Also if the other site has not switched over"
            name="force"
            hint="Its later changes are missing here."
          />
        </Action>
      )}
      {(source ?? state === "promoted") && (
        <Remove what={`the replication of ${name}`} run={() => call(api.DELETE("/v1/replications/{name}", at(name)))}>
          <p>The files and snapshots stay at both sites.</p>
        </Remove>
      )}
    </>
  );
}

function One({ report, mayChange }: { report: Report; mayChange: boolean }) {
  const { filesystem, state, snapshot, lag_seconds: lag, alert_seconds: limit, source, policy } = report;
  const isLate = limit > 0 && (lag ?? 0) > limit;
  const about = source ? `To ${source.to.join(", ")}, every ${duration(source.every_seconds)}` : "From another site";
  const kept = `All for ${duration(policy?.keep_seconds ?? 0)}, daily for ${duration(policy?.keep_daily_seconds ?? 0)}`;
  return (
    <Card title={filesystem} about={about} actions={mayChange && <Actions report={report} />}>
      {source?.error && <Notice tone="warning">{source.error}</Notice>}
      {source?.settings_error && <Notice tone="warning">The settings were not sent: {source.settings_error}</Notice>}
      {!source && report.diverged && <Notice tone="warning">{report.diverged}</Notice>}
      {report.missing_files && (
        <Notice tone="warning">
          The replica lacks data that the source could not read: {report.missing_files.join(", ")}
        </Notice>
      )}
      <Facts
        facts={[
          ["State", <Badge tone={isLate ? "warning" : "neutral"}>{sentence(state)}</Badge>],
          ["Lag", lag == null ? NONE : duration(lag)],
          ["Newest snapshot that has arrived", snapshot ?? NONE],
          source ? ["Sent", bytes(source.sent_bytes)] : ["Snapshots kept", state === "receiving" ? kept : "All"],
        ]}
      />
    </Card>
  );
}

export function Replication() {
  const [query, mayChange] = [useGet("/v1/replications", { seconds: 2 }), !session.useValue()?.tenant];
  const actions = (
    <>
      <Action label="Receive a replica" icon={icons.Download} submit="Create token" run={accept}>
        <Input label="Filesystem" name="name" {...FILESYSTEM_NAME} />
        <Check label="Encrypt a new filesystem" name="encrypted" />
        <Check
          label="Replace a writable filesystem, or a replica that is newer than its source"
          name="replace"
          hint="It becomes read-only. Its present state is kept in a snapshot."
        />
        <Check label="Also if it has objects under retention or legal hold" name="retained" />
        <PolicyFields />
      </Action>
      <Action label="Replicate a filesystem" icon={icons.Plus} look="primary" submit="Start" run={create}>
        <FilesystemSelect />
        <SourceFields />
      </Action>
    </>
  );
  const empty = (
    <Card>
      <Empty icon={icons.ArrowRightLeft} title="Nothing is replicated">
        Begin at the receiving site, which issues a token for the source.
      </Empty>
    </Card>
  );
  return (
    <Page
      title="Replication"
      about="Read-only copies at another site, which can take over."
      actions={mayChange && actions}
    >
      <Loaded query={query}>
        {({ replications: all }) =>
          all.length === 0 ? empty : all.map((it) => <One key={it.filesystem} report={it} mayChange={mayChange} />)
        }
      </Loaded>
    </Page>
  );
}
