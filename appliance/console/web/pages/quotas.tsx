// Quotas of tenants, filesystems, directories, users and groups.

import { PieChart, Pencil, Plus } from "lucide-react";
import { useState } from "react";
import { api, call, useGet, type Reply } from "../api/client";
import { bytes, count, dateTime, sentence } from "../text/format";
import { Badge, Card, Empty, Meter, Notice, Page } from "../ui/basics";
import { Action, Remove } from "../ui/dialog";
import { Input, Select, type Values } from "../ui/form";
import { AccountInput } from "../ui/picker";
import { Loaded, Table, type Column } from "../ui/table";

type Quota = Reply<"/v1/quotas">["tenants"]["quotas"][number];
/** What a quota limits. A tenant's has no filesystem. */
type Target = Pick<Quota, "kind" | "name" | "account"> & { filesystem: string };
type Row = Quota & Target;

const [GIB, DAY] = [2 ** 30, 86400];
const KINDS = ["directory", "filesystem", "user", "default_user", "group", "tenant"] as const;
/** The uid of the quota that applies to each user without one. */
const DEFAULT_UID = "4294967295";
const TONES = { ok: "good", nearly_full: "warning", grace: "warning", full: "critical" } as const;

const isDefault = ({ kind, name }: Pick<Quota, "kind" | "name">) => kind === "user" && name === DEFAULT_UID;

function describe({ kind, name, account, filesystem }: Target) {
  if (isDefault({ kind, name })) return `each user in ${filesystem}`;
  if (kind === "tenant") return name;
  if (kind === "filesystem") return filesystem;
  return kind === "directory" ? `${filesystem}/${name}` : `${account ?? name} in ${filesystem}`;
}

const selector = ({ kind, name }: Target) => ({
  directory: kind === "directory" ? name : undefined,
  uid: kind === "user" ? Number(name) : undefined,
  gid: kind === "group" ? Number(name) : undefined,
});

async function save(target: Target, values: Values) {
  const scaled = (name: string, unit: number) =>
    values.optional(name) ? Math.round(unit * values.number(name)) : undefined;
  const hasSoft = values.optional("soft_bytes") ?? values.optional("soft_files");
  const limits = {
    bytes: scaled("bytes", GIB),
    soft_bytes: scaled("soft_bytes", GIB),
    files: scaled("files", 1),
    soft_files: scaled("soft_files", 1),
    grace_seconds: hasSoft ? scaled("grace", DAY) : undefined,
  };
  if (target.kind === "tenant") {
    await call(api.PUT("/v1/tenant-quotas/{name}", { params: { path: { name: target.name } }, body: limits }));
  } else {
    const params = { path: { name: target.filesystem } };
    await call(api.PUT("/v1/filesystems/{name}/quotas", { params, body: { ...selector(target), limits } }));
  }
  return `Saved the quota of ${describe(target)}`;
}

function remove(target: Target) {
  if (target.kind === "tenant")
    return call(api.DELETE("/v1/tenant-quotas/{name}", { params: { path: { name: target.name } } }));
  const params = { path: { name: target.filesystem }, query: selector(target) };
  return call(api.DELETE("/v1/filesystems/{name}/quotas", { params }));
}

function NewQuotaFields() {
  const [kind, setKind] = useState<string>("directory");
  const filesystems = useGet("/v1/filesystems").data?.filesystems ?? [];
  return (
    <>
      <Select
        label="Kind"
        name="kind"
        value={kind}
        onChange={(event) => setKind(event.target.value)}
        options={KINDS.map((it) => [it, sentence(it)])}
      />
      {kind === "tenant" ? (
        <Input label="Tenant" name="name" />
      ) : (
        <Select label="Filesystem" name="filesystem" options={filesystems.map((it) => [it.name, it.name])} />
      )}
      {kind === "directory" && <Input label="Directory" name="name" placeholder="projects/apollo" />}
      {kind === "user" && <AccountInput only="uid:" label="User" name="name" hint="Search by name or id." />}
      {kind === "group" && <AccountInput only="gid:" label="Group" name="name" hint="Search by name or id." />}
      {kind === "default_user" && <p className="muted">It limits each user who has no quota, except root.</p>}
      <LimitFields hardOnly={kind === "default_user"} />
    </>
  );
}

function LimitFields({ of, hardOnly }: { of?: Quota; hardOnly: boolean }) {
  const field = (label: string, name: string, value: number | null | undefined, unit: number) => (
    <Input
      label={label}
      name={name}
      type="number"
      min={0}
      step={unit === 1 ? 1 : "any"}
      optional
      defaultValue={value == null ? undefined : value / unit}
    />
  );
  return (
    <>
      <div className="columns">
        {field("Hard limit in GiB", "bytes", of?.bytes.hard, GIB)}
        {!hardOnly && field("Soft limit in GiB", "soft_bytes", of?.bytes.soft, GIB)}
      </div>
      <div className="columns">
        {field("Hard limit on files", "files", of?.files.hard, 1)}
        {!hardOnly && field("Soft limit on files", "soft_files", of?.files.soft, 1)}
      </div>
      {!hardOnly && field("Days that a soft limit may be exceeded", "grace", of?.grace_seconds ?? 7 * DAY, DAY)}
    </>
  );
}

function Usage({ label, of, show }: { label: string; of: Quota["bytes"]; show: typeof count }) {
  const limit = of.hard ?? of.soft;
  if (limit == null) return show(of.used);
  return (
    <>
      {show(of.used)} of {show(limit)}
      <Meter label={label} value={of.used} total={limit} />
    </>
  );
}

function State({ of }: { of: Quota }) {
  const end = Math.min(of.bytes.grace_ends ?? Infinity, of.files.grace_ends ?? Infinity);
  const text = of.state === "grace" ? `Grace until ${dateTime(end)}` : of.state === "ok" ? "OK" : sentence(of.state);
  return <Badge tone={TONES[of.state]}>{text}</Badge>;
}

/** The target that was entered, with a user or group as its id. */
function targetOf(values: Values): Target {
  const kind = KINDS.find((it) => it === values.text("kind")) ?? "directory";
  const [name, filesystem] = [values.text("name"), values.text("filesystem")];
  if (kind === "default_user") return { kind: "user", name: DEFAULT_UID, filesystem };
  if (kind !== "user" && kind !== "group") return { kind, name, filesystem };
  return { kind, name: values.text("name_id"), account: name, filesystem };
}

async function add(values: Values) {
  const target = targetOf(values);
  const { kind } = target;
  const params = { path: { name: target.filesystem } };
  const { quotas } =
    kind === "tenant"
      ? await call(api.GET("/v1/tenant-quotas"))
      : await call(api.GET("/v1/filesystems/{name}/quotas", { params }));
  const name = target.name.split("/").filter(Boolean).join("/");
  if (quotas.some((it) => it.kind === kind && (kind === "filesystem" || it.name === name)))
    throw new Error(`There is a quota of ${describe(target)} already. Edit that one.`);
  return save(target, values);
}

const USAGE_COLUMNS: Column<Row>[] = [
  ["Space", (it) => <Usage label={`Space of ${describe(it)}`} of={it.bytes} show={bytes} />],
  ["Files", (it) => <Usage label={`Files of ${describe(it)}`} of={it.files} show={count} />],
  ["State", (it) => <State of={it} />],
];

function DefaultUsers({ rows }: { rows: Row[] }) {
  if (rows.length === 0) return null;
  return (
    <Card title="Users under a default quota" about="Up to 100 in each filesystem, the fullest first.">
      <Table
        rows={rows}
        id={(it) => `${it.name} ${it.filesystem}`}
        text={describe}
        columns={[["User", describe, "name"], ...USAGE_COLUMNS]}
        actions={(it) => (
          <Action
            label={`Set a quota for ${describe(it)}`}
            icon={Plus}
            look="icon"
            submit="Set"
            run={(values) => save(it, values)}
          >
            <LimitFields of={it} hardOnly={false} />
          </Action>
        )}
      />
    </Card>
  );
}

export function Quotas() {
  const query = useGet("/v1/quotas");
  const actions = (
    <Action label="Set quota" icon={Plus} look="primary" submit="Set" run={add}>
      <NewQuotaFields />
    </Action>
  );
  return (
    <Page title="Quotas" about="Limits on bytes and files. Deleting is always possible." actions={actions}>
      <Loaded query={query}>
        {({ tenants, filesystems }) => {
          const lists = [{ ...tenants, name: "" }, ...filesystems];
          const rows: Row[] = lists.flatMap((list) => list.quotas.map((it) => ({ ...it, filesystem: list.name })));
          return (
            <>
              {lists.some((it) => it.counting && it.quotas.length > 0) && (
                <Notice>Existing files are being counted. Until then, usage may be too low.</Notice>
              )}
              <Card>
                <Table
                  rows={rows}
                  id={(it) => `${it.kind} ${it.filesystem} ${it.name}`}
                  text={describe}
                  empty={
                    <Empty icon={PieChart} title="No quotas">
                      Without a quota, one user can fill all drives.
                    </Empty>
                  }
                  columns={[["Name", describe, "name"], ["Kind", (it) => sentence(it.kind)], ...USAGE_COLUMNS]}
                  actions={(it) =>
                    // A directory that is removed but still open has no path, and its quota ends by itself.
                    (it.kind !== "directory" || it.name !== "") && (
                      <>
                        <Action
                          label={`Edit the quota of ${describe(it)}`}
                          basis={[it.bytes.hard, it.bytes.soft, it.files.hard, it.files.soft, it.grace_seconds]}
                          icon={Pencil}
                          look="icon"
                          submit="Save"
                          run={(values) => save(it, values)}
                        >
                          <LimitFields of={it} hardOnly={isDefault(it)} />
                        </Action>
                        <Remove verb="Remove" what={`the quota of ${describe(it)}`} run={() => remove(it)}>
                          <p>Its files stay.</p>
                        </Remove>
                      </>
                    )
                  }
                />
              </Card>
              <DefaultUsers
                rows={filesystems.flatMap((list) =>
                  (list.default_users ?? []).map((it) => ({ ...it, filesystem: list.name })),
                )}
              />
            </>
          );
        }}
      </Loaded>
    </Page>
  );
}
