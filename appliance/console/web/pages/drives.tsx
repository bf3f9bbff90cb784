// Drives: their state, and failing, replacing and adding them.

import { HardDrive, Plus, Trash2 } from "lucide-react";
import { api, call, useGet, useStatus, type Reply } from "../api/client";
import { bytes, sentence } from "../text/format";
import { Badge, Card, Empty, Meter, Notice, Page, type Tone } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Input, TypeToConfirm, type Values } from "../ui/form";
import { Loaded, Table, type Column } from "../ui/table";
import { DISK_COLUMNS, DiskSelect, isUsable, type Disk } from "./disks";
import { DataMovement, Protection } from "./layout";

type Drive = Reply<"/v1/drives">["drives"][number];

const TONES: Partial<Record<Drive["state"], Tone>> = { serving: "good", failed: "critical", missing: "critical" };

function DriveActions({ drive: { id, state, path }, disks }: { drive: Drive; disks: Disk[] }) {
  const params = { path: { id } };
  async function fail() {
    await call(api.POST("/v1/drives/{id}/fail", { params }));
    return `Failed drive ${id}`;
  }
  async function drain() {
    await call(api.DELETE("/v1/drives/{id}", { params }));
    return `Removing drive ${id}`;
  }
  async function replace(values: Values) {
    const disk = values.optional("disk");
    if (disk) await call(api.POST("/v1/disks/replace", { body: { drive: id, disk, erase: values.optional("erase") } }));
    else await call(api.POST("/v1/drives/{id}/replace", { params }));
    return `Replaced drive ${id}`;
  }
  const remove = (
    <Action label={`Remove drive ${id}`} icon={Trash2} look="icon" submit="Remove" danger run={drain}>
      <p>Its data move to the other drives first. Leave the disk connected until the drive has left this list.</p>
    </Action>
  );
  if (state === "failed" || state === "missing") {
    const replacement = (
      <Action operator label="Replace" title={`Replace drive ${id}`} look="small" submit="Replace" run={replace}>
        {state === "missing" && (
          <Notice>
            If the disk is intact, reconnect it and restart the server instead: its contents are then used again.
          </Notice>
        )}
        {disks.some(isUsable) ? (
          <DiskSelect disks={disks} other={`What is mounted at ${path}`} />
        ) : (
          <p>
            First mount an empty disk at <code>{path}</code>. What the old drive left there is deleted.
          </p>
        )}
        <p className="muted">The drive's data are rebuilt from the other drives while clients keep working.</p>
      </Action>
    );
    return (
      <>
        {replacement}
        {remove}
      </>
    );
  }
  return (
    <>
      <Action label="Fail" title={`Fail drive ${id}`} look="small" submit="Fail the drive" danger run={fail}>
        <Notice tone="warning">
          The drive is never used again, and protection is reduced until its data are rebuilt. Plexus refuses if data
          would be lost. The rebuild waits if the other drives reach 90 %.
        </Notice>
        <TypeToConfirm word={`drive ${id}`} />
      </Action>
      {state !== "draining" && remove}
    </>
  );
}

async function addDirectory(values: Values) {
  const size = values.optional("size") ? Math.round(values.number("size") * 2 ** 30) : undefined;
  return `Added drive ${(await call(api.POST("/v1/drives", { body: { path: values.text("path"), size } }))).id}`;
}

async function addDisk(values: Values) {
  await call(api.POST("/v1/disks/add", { body: { disk: values.text("disk"), erase: values.optional("erase") } }));
  return `Added ${values.text("disk")}`;
}

export function Drives() {
  const [query, status, found] = [
    useGet("/v1/drives", { seconds: 2 }),
    useStatus().data,
    useGet("/v1/disks", { seconds: 60 }),
  ];
  const disks = found.data?.disks ?? [];
  const hasFailed = query.data?.drives.some((drive) => drive.state === "failed");
  const isUnderprotected = status && status.failures_left.data < Number(status.layout?.protection.split("+")[1]);
  const waitsForDrive = hasFailed && isUnderprotected && !status.layout?.work;
  const node: Column<Drive>[] = status?.cluster ? [["Node", (it) => it.node]] : [];
  const add = (
    <Action label="Add a disk" icon={Plus} submit="Format and add" run={addDisk}>
      <DiskSelect disks={disks} />
    </Action>
  );
  const addDrive = (
    <Action label="Add drive" icon={Plus} look="primary" submit="Add" run={addDirectory}>
      <Input
        label="Directory"
        name="path"
        placeholder="/mnt/disk7"
        hint={`An empty directory on ${location.hostname}, normally the mount point of a disk. To format a new disk, use “Add a disk” below.`}
      />
      <Input
        label="Size in GiB"
        name="size"
        type="number"
        min={0}
        step="any"
        optional
        hint="By default 90 % of the free space at a mount point, otherwise the size of the other drives."
      />
    </Action>
  );
  return (
    <Page
      title="Drives"
      about="Each file is spread over several drives, with parity to rebuild those that fail."
      actions={addDrive}
    >
      <DataMovement />
      {waitsForDrive && <Notice tone="warning">The rebuild waits for a drive. Replace the one that has failed.</Notice>}
      {status?.drive_faults?.map((fault, n) => (
        <Notice key={n} tone={fault.repaired ? "info" : "warning"}>
          Drive {fault.drive}: {fault.reason} {fault.repaired && "(repaired)"}
        </Notice>
      ))}
      <Card>
        <Loaded query={query}>
          {({ drives }) => (
            <Table
              rows={drives}
              id={(it) => it.id}
              text={(it) => `drive ${it.id} ${it.state} ${it.path} node ${it.node}`}
              columns={[
                [
                  "Drive",
                  (it) => (
                    <>
                      Drive {it.id}
                      <small>{disks.find((disk) => disk.drive === it.id)?.id}</small>
                    </>
                  ),
                  "name",
                ],
                ...node,
                ["State", (it) => <Badge tone={TONES[it.state] ?? "info"}>{sentence(it.state)}</Badge>],
                [
                  "Used",
                  (it) => (
                    <>
                      <Meter label={`Space used on drive ${it.id}`} value={it.used} total={it.size} />
                      <small>
                        {bytes(it.used)} of {bytes(it.size)}
                      </small>
                    </>
                  ),
                ],
                ["Directory", (it) => <code className="muted">{it.path}</code>, "wide"],
              ]}
              actions={(drive) => <DriveActions drive={drive} disks={disks} />}
            />
          )}
        </Loaded>
      </Card>
      <Protection />
      <Card title="Disks of this server" actions={disks.some(isUsable) && add}>
        {found.error ? (
          <p className="padded muted">Disks cannot be listed: {found.error.message}</p>
        ) : (
          <Loaded query={found}>
            {() => (
              <Table
                rows={disks}
                id={(it) => it.id}
                columns={DISK_COLUMNS}
                empty={<Empty icon={HardDrive} title="No disks found" />}
              />
            )}
          </Loaded>
        )}
      </Card>
    </Page>
  );
}
