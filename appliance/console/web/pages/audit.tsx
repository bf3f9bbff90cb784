// The filesystems that are audited, and where their records go.

import { ClipboardList, Pencil, Plus } from "lucide-react";
import { useState } from "react";
import { api, call, useGet, type Reply } from "../api/client";
import { count, sentence } from "../text/format";
import { Badge, Card, Empty, Page } from "../ui/basics";
import { Action, Remove } from "../ui/dialog";
import { FilesystemSelect, Input, Select, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";

type Audited = Reply<"/v1/audits">["audits"][number];

const SINKS = {
  syslog: { name: "syslog", label: "Address", hint: "tcp://HOST:PORT, udp://HOST:PORT, or a socket such as /dev/log." },
  webhook: {
    name: "webhook_url",
    label: "URL",
    type: "url",
    hint: "It receives JSON arrays of records. Its path is not shown again.",
  },
  file: {
    name: "file",
    label: "Path",
    hint: "Each node writes its own file. The packaged service can write only below /var/lib/plexus.",
  },
};
type Kind = keyof typeof SINKS;

function SinkFields({ audit }: { audit?: Audited }) {
  const [kind, setKind] = useState((audit?.kind ?? "syslog") as Kind);
  // The server reports only the host of a URL.
  const target = kind === audit?.kind && kind !== "webhook" ? audit.target : undefined;
  return (
    <>
      <Select
        label="Send the records to"
        value={kind}
        options={Object.keys(SINKS).map((it) => [it, sentence(it)])}
        onChange={(event) => setKind(event.target.value as Kind)}
      />
      <Input key={kind} {...SINKS[kind]} defaultValue={target} />
    </>
  );
}

const paramsOf = (filesystem: string) => ({ path: { filesystem } });

async function save(filesystem: string, values: Values) {
  const body = Object.fromEntries(Object.values(SINKS).map(({ name }) => [name, values.optional(name)]));
  await call(api.PUT("/v1/audits/{filesystem}", { params: paramsOf(filesystem), body }));
  return `Auditing ${filesystem}`;
}

export function Audit() {
  const query = useGet("/v1/audits");
  async function create(values: Values) {
    const name = values.text("filesystem");
    if (query.data?.audits.some((it) => it.filesystem === name)) throw new Error(`${name} is audited already.`);
    return save(name, values);
  }
  const add = (
    <Action label="Audit a filesystem" basis={null} icon={Plus} look="primary" submit="Start" run={create}>
      <FilesystemSelect />
      <SinkFields />
    </Action>
  );
  return (
    <Page
      title="Audit"
      about="A record of each change and refusal, in every protocol. The counts are this node's."
      actions={add}
    >
      <Card>
        <Loaded query={query}>
          {({ audits }) => (
            <Table
              rows={audits}
              id={(it) => it.filesystem}
              text={(it) => it.filesystem}
              empty={
                <Empty icon={ClipboardList} title="No filesystem is audited">
                  Records go to syslog, a webhook or a file.
                </Empty>
              }
              columns={[
                ["Filesystem", (it) => it.filesystem, "name"],
                [
                  "Destination",
                  (it) => (
                    <>
                      {it.target}
                      <small>{sentence(it.kind)}</small>
                    </>
                  ),
                  "wide",
                ],
                [
                  "State",
                  (it) => (
                    <>
                      <Badge tone={it.problem ? "critical" : "good"}>{it.problem ? "Failing" : "Recording"}</Badge>
                      <small>{it.problem}</small>
                    </>
                  ),
                  "wide",
                ],
                ["Delivered", (it) => count(it.delivered), "number"],
                ["Waiting", (it) => count(it.waiting), "number"],
                ["Dropped", (it) => count(it.dropped), "number"],
              ]}
              actions={(it) => (
                <>
                  <Action
                    label={`Edit the audit of ${it.filesystem}`}
                    basis={[it.kind, it.target]}
                    icon={Pencil}
                    look="icon"
                    submit="Save"
                    run={(values) => save(it.filesystem, values)}
                  >
                    <SinkFields audit={it} />
                  </Action>
                  <Remove
                    verb="Remove"
                    what={`the audit of ${it.filesystem}`}
                    run={() => call(api.DELETE("/v1/audits/{filesystem}", { params: paramsOf(it.filesystem) }))}
                  >
                    <p>Nothing more is recorded. The records that were delivered stay.</p>
                  </Remove>
                </>
              )}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
