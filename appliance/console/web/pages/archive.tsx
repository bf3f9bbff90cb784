// The archive of one filesystem: its snapshots in an object store, and restoring from any archive.

import { CloudDownload, CloudUpload, Settings, ShieldCheck } from "lucide-react";
import { api, call, useGet, useTenant, type Reply } from "../api/client";
import { bytes, count, dateTime, plural } from "../text/format";
import { Card, Empty, Meter, Notice } from "../ui/basics";
import { Copyable } from "../ui/copy";
import { Action, Remove } from "../ui/dialog";
import { Input, Select, type Values } from "../ui/form";
import { Table } from "../ui/table";
import { FILESYSTEM_NAME } from "./filesystems";

type Report = Reply<"/v1/archives">["archives"][number];
type Named = { name: string }[];

const options = (all: Named) => all.map(({ name }): [string, string] => [name, name]);

function SetUp({ name, archive, schedules }: { name: string; archive?: Report; schedules: Named }) {
  const stores = useGet("/v1/object-stores").data?.stores ?? [];
  async function save(values: Values) {
    const schedule = values.text("schedule");
    const body = {
      store: archive ? undefined : values.text("store"),
      schedule,
      keep: schedule ? values.number("keep") : undefined,
    };
    const access = await call(api.PUT("/v1/filesystems/{name}/archive", { params: { path: { name } }, body }));
    return (
      <>
        <Copyable label="Locator" text={access.locator} />
        <Copyable label="Key" text={access.key} />
        <Notice tone="warning">Keep both outside this cluster: a restore needs them.</Notice>
      </>
    );
  }
  return (
    <Action
      label={archive ? "Archive settings" : "Set up archive"}
      basis={[archive?.schedule, archive?.keep]}
      icon={Settings}
      submit="Save"
      run={save}
    >
      {!archive && <Select label="Object store" name="store" required options={options(stores)} />}
      <div className="columns">
        <Select
          label="Upload the snapshots of"
          name="schedule"
          defaultValue={archive?.schedule ?? ""}
          options={[["", "No schedule"], ...options(schedules)]}
        />
        <Input label="Of these, keep" name="keep" type="number" min={1} max={999} defaultValue={archive?.keep ?? 30} />
      </div>
    </Action>
  );
}

async function restore(values: Values) {
  const name = values.text("name");
  const body = { locator: values.text("locator"), key: values.text("key"), snapshot: values.optional("snapshot") };
  const found = await call(api.POST("/v1/filesystems/{name}/archive/restore", { params: { path: { name } }, body }));
  return `Restoring ${found.name} into ${name}`;
}

function Restoring({ archive }: { archive: Report }) {
  const { filesystem, restoring, served, missing_bytes: missing } = archive;
  if (!restoring) return null;
  return (
    <Notice tone={served ? "info" : "warning"}>
      {served
        ? `${filesystem} is served while the data of ${restoring.name} arrive. It cannot have new snapshots until then.`
        : `${filesystem} is incomplete: ${restoring.name} is being restored.`}
      {typeof missing === "number" && (
        <>
          {` ${bytes(missing)} to fetch.`}
          <Meter
            label="Data that have arrived"
            value={Math.max(0, restoring.bytes - missing)}
            total={restoring.bytes}
            tone="info"
          />
        </>
      )}
    </Notice>
  );
}

function LastVerification({ locator }: { locator: string }) {
  const last = useGet("/v1/archives/verifications").data?.verifications.findLast((it) => it.locator === locator);
  if (!last) return null;
  const damaged = last.snapshots.filter((it) => it.damage.length > 0);
  const progress = `${last.snapshots.length} of ${plural(last.total, "snapshot")}, ${bytes(last.bytes)} read`;
  return (
    <Notice tone={damaged.length > 0 ? "critical" : last.error ? "warning" : "info"}>
      {last.done ? "Verified" : "Verifying"}: {progress}.{" "}
      {last.error ?? (last.done && damaged.length === 0 && "No damage was found.")}
      {damaged.map((it) => (
        <p key={it.name}>
          {it.name} is damaged: {it.damage.join("; ")}
        </p>
      ))}
    </Notice>
  );
}

export function Archive({ name, snapshots, schedules }: { name: string; snapshots: Named; schedules: Named }) {
  const all = useGet("/v1/archives", { enabled: !useTenant() }).data;
  if (!all) return null;
  const archive = all.archives.find((it) => it.filesystem === name);
  const route = "/v1/filesystems/{name}/archive/snapshots/{snapshot}";
  const missing = snapshots.filter((it) => !archive?.snapshots.some((other) => other.name === it.name));
  async function upload(values: Values) {
    await call(api.PUT(route, { params: { path: { name, snapshot: values.text("snapshot") } } }));
    return `Uploading ${values.text("snapshot")}`;
  }
  async function verify() {
    await call(api.POST("/v1/archives/verifications", { body: { filesystem: name } }));
    return `Verifying the archive of ${name}`;
  }
  const actions = (
    <>
      {archive?.locator && (
        <Action label="Upload snapshot" icon={CloudUpload} submit="Upload" run={upload}>
          <Select label="Snapshot" name="snapshot" required options={options(missing.toReversed())} />
        </Action>
      )}
      {archive?.locator && (
        <Action label="Verify archive" icon={ShieldCheck} submit="Verify" run={verify}>
          <p>Reads every archived snapshot from the object store, and checks it. Nothing is restored.</p>
        </Action>
      )}
      {!archive?.restoring && <SetUp name={name} archive={archive} schedules={schedules} />}
      <Action label="Restore from an archive" icon={CloudDownload} submit="Restore" run={restore}>
        <Input label="Locator" name="locator" hint="STORE/ID, with the name that the object store has here." />
        <Input label="Key" name="key" type="password" autoComplete="off" />
        <Input label="Snapshot" name="snapshot" optional placeholder="The newest" />
        <Input label="New or empty filesystem" name="name" {...FILESYSTEM_NAME} />
      </Action>
      {archive?.locator && (
        <Remove
          verb="Remove"
          what={`the archive of ${name}`}
          run={() => call(api.DELETE("/v1/filesystems/{name}/archive", { params: { path: { name } } }))}
        >
          <p>The cluster forgets its key. The objects stay in the store, and can be restored with your copy of it.</p>
        </Remove>
      )}
    </>
  );
  return (
    <Card title="Archive" about={archive?.locator} actions={actions}>
      {archive?.schedule_error && <Notice tone="warning">{archive.schedule_error}</Notice>}
      {archive?.error && <Notice tone="warning">{archive.error}</Notice>}
      {archive && <Restoring archive={archive} />}
      {archive?.locator && <LastVerification locator={archive.locator} />}
      {archive?.activity && !archive.served && (
        <Notice>
          {archive.activity.snapshot}: {plural(archive.activity.files, "file")} and {bytes(archive.activity.bytes)}{" "}
          done.
        </Notice>
      )}
      <Table
        rows={archive?.snapshots.toReversed() ?? []}
        id={(it) => it.name}
        empty={
          <Empty icon={CloudUpload} title="Nothing is archived">
            An archive keeps snapshots in an object store, from which another cluster can restore them.
          </Empty>
        }
        columns={[
          ["Snapshot", (it) => it.name, "name"],
          ["Taken", (it) => dateTime(it.created)],
          ["Files", (it) => count(it.files), "number"],
          ["Size", (it) => bytes(it.bytes), "number"],
          ["Uploaded", (it) => bytes(it.uploaded_bytes), "number"],
        ]}
        actions={(it) => (
          <Remove
            what={`${it.name} from the archive`}
            run={() => call(api.DELETE(route, { params: { path: { name, snapshot: it.name } } }))}
          >
            <p>It can no longer be restored from the object store.</p>
          </Remove>
        )}
      />
    </Card>
  );
}
