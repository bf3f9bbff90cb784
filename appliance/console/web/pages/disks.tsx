// The disks of this server, as the wizard and the Drives page show them.

import { useState } from "react";
import type { Reply } from "../api/client";
import { bytes, NONE } from "../text/format";
import { Badge, Notice } from "../ui/basics";
import { Select, TypeToConfirm } from "../ui/form";
import type { Column } from "../ui/table";

export type Disk = Reply<"/v1/disks">["disks"][number];

export const holdsData = (disk: Disk) => disk.state === "foreign" || disk.state === "plexus";
export const isUsable = (disk: Disk) => disk.state === "empty" || holdsData(disk);

function Use({ disk }: { disk: Disk }) {
  if (disk.state === "empty") return <Badge tone="good">Empty</Badge>;
  if (disk.state === "drive") return <Badge tone="info">Drive {disk.drive}</Badge>;
  const text = { foreign: "Holds data", plexus: "Earlier Plexus drive", busy: "In use" }[disk.state];
  return (
    <>
      <Badge tone={holdsData(disk) ? "warning" : "neutral"}>{text}</Badge>
      <small>{disk.contents}</small>
    </>
  );
}

export const DISK_COLUMNS: Column<Disk>[] = [
  [
    "Disk",
    (it) => (
      <>
        {it.id}
        <small>{[it.model, it.path !== it.id && it.path].filter(Boolean).join(", ")}</small>
      </>
    ),
    "name",
  ],
  ["Size", (it) => bytes(it.bytes), "number"],
  ["Kind", (it) => (it.rotational ? "HDD" : "SSD")],
  [
    "SMART",
    (it) =>
      it.smart === "unknown" ? (
        NONE
      ) : (
        <Badge tone={it.smart === "passed" ? "good" : "critical"}>{it.smart === "passed" ? "Passed" : "Failing"}</Badge>
      ),
  ],
  ["Use", (it) => <Use disk={it} />],
];

/** The fields `disk` and, for a disk with data on it, `erase`. `other` offers a choice without a disk. */
export function DiskSelect({ disks, other }: { disks: Disk[]; other?: string }) {
  const usable = disks.filter(isUsable);
  const [id, setId] = useState("");
  const chosen = usable.find((it) => it.id === id);
  const options = usable.map((it): [string, string] => [
    it.id,
    `${it.id}, ${bytes(it.bytes)}${holdsData(it) ? ", holds data" : ""}`,
  ]);
  return (
    <>
      <Select
        label="Disk"
        name="disk"
        required={!other}
        value={id}
        onChange={(event) => setId(event.target.value)}
        options={[["", other ?? "Choose a disk"], ...options]}
      />
      {chosen && holdsData(chosen) && (
        <div key={id} className="stack">
          <Notice tone="warning">
            This erases {chosen.contents ?? "the data"} on {id} for good.
          </Notice>
          <TypeToConfirm word={id} />
          <input type="hidden" name="erase" value={id} />
        </div>
      )}
    </>
  );
}
