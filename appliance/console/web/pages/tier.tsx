// Object stores, the policies that move cold data to them, and jobs that move a tree now.

import { ArrowDownUp, Cloud, Layers, Plus } from "lucide-react";
import { useState } from "react";
import { api, call, useGet, type Reply } from "../api/client";
import { bytes, count, duration, NONE, sentence } from "../text/format";
import { Card, Empty, Notice, Page } from "../ui/basics";
import { Action, Remove } from "../ui/dialog";
import { Check, FilesystemSelect, Input, Select, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";

type Status = Reply<"/v1/tier">;
type Provider = Status["stores"][number]["provider"];

const PROVIDERS: [Provider, string][] = [
  ["s3", "Amazon S3 or compatible"],
  ["azure", "Azure Blob Storage"],
  ["gcs", "Google Cloud Storage"],
];
const SECRETS = { s3: "Secret key", azure: "Account key", gcs: "Service account key (JSON)" };

function StoreFields() {
  const [provider, setProvider] = useState<Provider>("s3");
  return (
    <>
      <div className="columns">
        <Input label="Name" name="name" />
        <Select
          label="Provider"
          name="provider"
          options={PROVIDERS}
          value={provider}
          onChange={(event) => setProvider(event.target.value as Provider)}
        />
      </div>
      <Input label="Endpoint" name="endpoint" type="url" optional hint="Leave it empty for the public service." />
      {provider === "s3" && <Input label="Region" name="region" optional placeholder="us-east-1" />}
      <div className="columns">
        <Input label={provider === "azure" ? "Container" : "Bucket"} name="bucket" hint="It must exist." />
        <Input label="Prefix" name="prefix" optional />
      </div>
      {provider !== "gcs" && <Input label={provider === "s3" ? "Access key" : "Storage account"} name="access_key" />}
      <Input label={SECRETS[provider]} name="secret" type="password" />
      {provider === "s3" && (
        <>
          <Input label="Session token" name="session_token" type="password" optional hint="Of temporary credentials." />
          <Check label="Virtual-hosted requests" name="virtual_hosted" />
        </>
      )}
      <Check label="Read-only" name="read_only" hint="For restoring archives." />
    </>
  );
}

function Stores({ stores }: Status) {
  async function add({ text, optional, flag }: Values) {
    const body = {
      name: text("name"),
      provider: text("provider") as Provider,
      endpoint: optional("endpoint"),
      region: optional("region"),
      bucket: text("bucket"),
      prefix: text("prefix"),
      access_key: text("access_key"),
      secret: text("secret"),
      session_token: optional("session_token"),
      virtual_hosted: flag("virtual_hosted"),
      read_only: flag("read_only"),
    };
    await call(api.POST("/v1/object-stores", { body }));
    return `Added object store ${body.name}`;
  }
  const action = (
    <Action label="Add a store" icon={Plus} submit="Test and add" run={add}>
      <StoreFields />
    </Action>
  );
  return (
    <Card title="Object stores" actions={action}>
      <Table
        rows={stores}
        id={(it) => it.name}
        text={(it) => `${it.name} ${it.bucket}`}
        empty={
          <Empty icon={Cloud} title="No object stores">
            Add a bucket of S3, Azure or Google Cloud Storage.
          </Empty>
        }
        columns={[
          ["Name", (it) => it.name, "name"],
          ["Server", (it) => it.endpoint ?? PROVIDERS.find(([provider]) => provider === it.provider)?.[1]],
          ["Bucket", (it) => (it.prefix ? `${it.bucket}/${it.prefix}` : it.bucket)],
          ["State", (it) => it.problem ?? (it.read_only ? "OK, read-only" : "OK"), "wide"],
        ]}
        actions={({ name }) => (
          <Remove
            verb="Remove"
            what={`object store ${name}`}
            run={() => call(api.DELETE("/v1/object-stores/{name}", { params: { path: { name } } }))}
          >
            <p>Plexus forgets the store and its credentials. This is refused while tiered data need it.</p>
          </Remove>
        )}
      />
    </Card>
  );
}

function Policies({ filesystems, stores }: Status) {
  async function set({ text, optionalNumber }: Values) {
    const [days, tebibytes] = [optionalNumber("days"), optionalNumber("capacity")];
    const old = filesystems.find((it) => it.filesystem === text("filesystem"))?.policy;
    const body = {
      store: text("store"),
      age_seconds: days === undefined ? old?.age_seconds : days * 86400,
      full_percent: optionalNumber("full") ?? old?.full_percent,
      capacity: tebibytes === undefined ? old?.capacity : tebibytes * 2 ** 40,
    };
    const params = { path: { filesystem: text("filesystem") } };
    await call(api.PUT("/v1/tier/policies/{filesystem}", { params, body }));
    return `Cold data of ${text("filesystem")} move to ${body.store}`;
  }
  const action = stores.length > 0 && (
    <Action label="Set a policy" icon={Plus} submit="Set" run={set}>
      <p>If the filesystem has a policy, empty fields keep their values.</p>
      <div className="columns">
        <FilesystemSelect />
        <Select label="Object store" name="store" required options={stores.map(({ name }) => [name, name])} />
      </div>
      <Input label="Days without use" name="days" type="number" min={0} optional hint="Then data move." />
      <Input
        label="Fullness in percent"
        name="full"
        type="number"
        min={10}
        max={99}
        optional
        placeholder="80"
        hint="While the drives are this full, the coldest data move."
      />
      <Input label="Capacity in TiB" name="capacity" type="number" min={1} optional placeholder="1024" />
    </Action>
  );
  return (
    <Card title="Policies" actions={action}>
      <Table
        rows={filesystems}
        id={(it) => it.filesystem}
        text={(it) => it.filesystem}
        empty={
          <Empty icon={Layers} title="No policies">
            All data stay on the drives.
          </Empty>
        }
        columns={[
          ["Filesystem", (it) => it.filesystem, "name"],
          ["Store", (it) => it.policy?.store ?? NONE],
          ["After", (it) => (it.policy?.age_seconds == null ? NONE : duration(it.policy.age_seconds))],
          ["From fullness", (it) => (it.policy ? `${it.policy.full_percent} %` : NONE)],
          ["Objects", (it) => count(it.objects)],
          ["Stored", (it) => bytes(it.object_bytes)],
          ["Capacity", (it) => bytes(it.policy?.capacity)],
        ]}
        actions={({ filesystem, policy }) =>
          policy && (
            <Remove
              verb="Remove"
              what={`policy of ${filesystem}`}
              run={() => call(api.DELETE("/v1/tier/policies/{filesystem}", { params: { path: { filesystem } } }))}
            >
              <p>No more data move. Those in the object store stay readable until you fetch or delete them.</p>
            </Remove>
          )
        }
      />
    </Card>
  );
}

function Jobs() {
  const query = useGet("/v1/tier/jobs", { seconds: 2 });
  async function start({ text }: Values) {
    const kind = text("kind") === "fetch" ? "fetch" : "release";
    await call(api.POST("/v1/tier/jobs", { body: { kind, path: `${text("filesystem")}/${text("path")}` } }));
    return `The ${kind} has begun`;
  }
  const kinds: [string, string][] = [
    ["fetch", "Fetch to the drives"],
    ["release", "Release to the object store"],
  ];
  const action = (
    <Action label="Move data now" icon={ArrowDownUp} submit="Start" run={start}>
      <Select label="Direction" name="kind" options={kinds} />
      <div className="columns">
        <FilesystemSelect />
        <Input label="File or directory" name="path" optional />
      </div>
    </Action>
  );
  return (
    <Card title="Jobs" actions={action}>
      <Loaded query={query}>
        {({ jobs }) => (
          <Table
            rows={jobs.filter((it) => it.kind !== "count")}
            id={(it) => String(it.id)}
            text={(it) => it.path}
            empty={
              <Empty icon={ArrowDownUp} title="No jobs">
                Fetch a directory before it is needed, or release one that is finished.
              </Empty>
            }
            columns={[
              ["Path", (it) => it.path, "name"],
              ["Job", (it) => sentence(it.kind)],
              [
                "Moved",
                (it) => `${bytes(it.moved_bytes)} of ${bytes(it.kind === "fetch" ? it.tier_bytes : it.drive_bytes)}`,
              ],
              ["State", (it) => it.error ?? (it.finished ? "Done" : "Running"), "wide"],
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function Tier() {
  const query = useGet("/v1/tier");
  return (
    <Page title="Object tier" about="Cold data move to an object store and stay readable under the same names.">
      <Loaded query={query}>
        {(status) => (
          <>
            {status.damaged.slice(0, 5).map(({ store, key }) => (
              <Notice key={key} tone="critical">
                The object {key} in {store} is missing or damaged.
              </Notice>
            ))}
            <Policies {...status} />
            <Stores {...status} />
          </>
        )}
      </Loaded>
      <Jobs />
    </Page>
  );
}
