// The silences and thresholds of alerts.

import { Bell, BellOff, Pencil } from "lucide-react";
import { api, call, useGet, type Reply } from "../api/client";
import { count, dateTime, sentence } from "../text/format";
import { Card, Empty } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Check, Input, Select, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";

type Alert = Reply<"/v1/alerts">["alerts"][number];

const DURATIONS: [string, string][] = [
  ["3600", "1 hour"],
  ["28800", "8 hours"],
  ["86400", "1 day"],
  ["604800", "1 week"],
  ["2592000", "30 days"],
  ["31536000", "1 year"],
];

function SilenceFields({ warningsOnly }: { warningsOnly: boolean }) {
  return (
    <>
      <Select label="For" name="seconds" options={DURATIONS} defaultValue="86400" />
      <Input label="Comment" name="comment" maxLength={200} optional />
      <Check label="Still send it if it is critical" name="warnings_only" defaultChecked={warningsOnly} />
    </>
  );
}

async function silence(values: Values, kind: string, subject?: string) {
  const options = { warnings_only: values.flag("warnings_only"), comment: values.optional("comment") };
  const body = { kind, subject, seconds: values.number("seconds"), ...options };
  const { until } = await call(api.PUT("/v1/alert-silences", { body }));
  return `Silenced until ${dateTime(until)}`;
}

export function SilenceButton({ alert: { kind, subject, severity } }: { alert: Alert }) {
  const title = `Silence “${sentence(kind)}” for ${subject}`;
  return (
    <Action
      operator
      label="Silence"
      title={title}
      icon={BellOff}
      look="small"
      submit="Silence"
      run={(values) => silence(values, kind, subject)}
    >
      <SilenceFields warningsOnly={severity === "warning"} />
    </Action>
  );
}

export function Silences() {
  const query = useGet("/v1/alert-silences");
  const add = query.data && (
    <Action
      operator
      label="Add silence"
      icon={BellOff}
      submit="Silence"
      run={(values) => silence(values, values.text("kind"), values.optional("subject"))}
    >
      <Select label="Alert" name="kind" options={query.data.kinds.map((kind) => [kind, sentence(kind)])} />
      <Input label="Subject" name="subject" placeholder="node 2" hint="Leave it empty for all subjects." optional />
      <SilenceFields warningsOnly />
    </Action>
  );
  async function end(kind: string, subject?: string) {
    await call(api.DELETE("/v1/alert-silences/{kind}", { params: { path: { kind }, query: { subject } } }));
    return "The silence has ended";
  }
  return (
    <Card title="Silences" about="A silenced alert is listed here and logged, but not sent." actions={add}>
      <Loaded query={query}>
        {({ silences }) => (
          <Table
            rows={silences}
            id={(it) => `${it.kind} ${it.subject ?? ""}`}
            empty={<Empty icon={Bell} title="Nothing is silenced" />}
            columns={[
              ["Alert", (it) => sentence(it.kind), "name"],
              ["Subject", (it) => it.subject ?? "All"],
              ["Silences", (it) => (it.warnings_only ? "Warnings" : "Also critical alerts")],
              ["Comment", (it) => it.comment, "wide"],
              ["Until", (it) => dateTime(it.until)],
            ]}
            actions={(it) => (
              <Action
                operator
                label="End silence"
                look="small"
                submit="End"
                run={() => end(it.kind, it.subject ?? undefined)}
              >
                <p>Alerts that are still active are sent.</p>
              </Action>
            )}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function Thresholds() {
  const query = useGet("/v1/alert-thresholds", { seconds: 30 });
  async function set(name: string, value?: number) {
    await call(api.PUT("/v1/alert-thresholds/{name}", { params: { path: { name } }, body: { value } }));
    return "Saved";
  }
  return (
    <Card title="Thresholds">
      <Loaded query={query}>
        {({ thresholds }) => (
          <Table
            rows={thresholds}
            id={(it) => it.name}
            columns={[
              ["Threshold", (it) => sentence(it.name).replace(".", ", "), "name"],
              ["Meaning", (it) => it.description, "wide"],
              ["Value", (it) => (it.value === it.default ? count(it.value) : <b>{count(it.value)}</b>), "number"],
            ]}
            actions={(it) => (
              <Action
                label={`Change ${it.name}`}
                basis={it.value}
                icon={Pencil}
                look="icon"
                submit="Save"
                run={(values) => set(it.name, values.optionalNumber("value"))}
              >
                <p>{it.description}</p>
                <Input
                  label="Value"
                  name="value"
                  type="number"
                  min={it.min}
                  max={it.max}
                  defaultValue={it.value}
                  hint={`Leave it empty for the default, ${it.default}.`}
                  optional
                />
              </Action>
            )}
          />
        )}
      </Loaded>
    </Card>
  );
}
