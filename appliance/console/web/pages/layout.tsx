// The protection of the data, and the progress of a rebuild or any other move of data.

import { ShieldCheck } from "lucide-react";
import { api, call, useStatus } from "../api/client";
import { bytes, duration, plural } from "../text/format";
import { Card, Meter } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Input, type Values } from "../ui/form";
import { Table } from "../ui/table";

const WORK = {
  planning: "Checking the placement of the data",
  rebuild: "Rebuilding",
  rebalance: "Moving data between drives",
  reencode: "Changing the protection",
  remove: "Removing a drive",
};

/** Shown only while data are being moved. */
export function DataMovement() {
  const work = useStatus().data?.layout?.work;
  if (!work) return null;
  const { kind, done, left, seconds_left, waiting } = work;
  const progress = `${bytes(done)} done, ${bytes(left)} left${seconds_left == null ? "" : `, about ${duration(seconds_left)}`}`;
  return (
    <section className="card tile" aria-label={WORK[kind]}>
      <b>{WORK[kind]}</b>
      <Meter label="Progress" value={done} total={done + left} tone={waiting ? "warning" : "info"} />
      <small>{waiting ? `Waiting: ${waiting}` : progress}</small>
    </section>
  );
}

async function setProtection(values: Values) {
  await call(api.PUT("/v1/protection", { body: { protection: values.text("protection") } }));
  return `Changing the protection to ${values.text("protection")}`;
}

export function Protection() {
  const status = useStatus().data;
  if (!status?.layout) return null;
  const { protection, bytes_by_failures_left: counted, nodes } = status.layout;
  const [data, parity] = protection.split("+");
  const domains = status.cluster ? "nodes" : "drives";
  const change = (
    <Action
      label="Change"
      title="Change the protection"
      basis={protection}
      icon={ShieldCheck}
      submit="Change"
      run={setProtection}
    >
      <Input
        label="Protection"
        name="protection"
        defaultValue={protection}
        pattern="\d+\+\d+"
        hint={`D+P survives P failed ${domains} and needs at least D + P of them. P is 1, 2 or 4. D can never be lowered again.`}
      />
      <p className="muted">All data are rewritten in the background while clients keep working.</p>
    </Action>
  );
  const survivals =
    counted?.flatMap((size, failures) =>
      size > 0 ? [`${bytes(size)} survive ${failures === 0 ? "no further failure" : plural(failures, "failure")}`] : [],
    ) ?? [];
  return (
    <Card title={`Protection ${protection}`} actions={change}>
      <p className="padded muted">
        {Number(parity) > 0
          ? `Each stripe has ${data} data and ${parity} parity chunks, on different ${domains}.`
          : "There is no parity: a failed drive loses data."}
        {survivals.length > 0 && ` Of the data stored, ${survivals.join(", ")}.`}
      </p>
      <Table
        rows={nodes ?? []}
        id={(share) => share.node}
        columns={[
          ["Share of", (share) => `Node ${share.node}`],
          ["Stored", (share) => bytes(share.stored), "number"],
          ["Rebuilt", (share) => bytes(share.rebuilt), "number"],
          ["Moved", (share) => bytes(share.moved), "number"],
          ["Re-encoded", (share) => bytes(share.reencoded), "number"],
        ]}
      />
    </Card>
  );
}
