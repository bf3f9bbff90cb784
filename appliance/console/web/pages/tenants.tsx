// The tenants of the cluster, and the first page inside one.

import { LogIn, Pencil, Plus } from "lucide-react";
import { api, call, tenantLink, useGet, type Reply } from "../api/client";
import { bytes, count } from "../text/format";
import { Card, Facts, LinkButton, Meter, Notice, Page } from "../ui/basics";
import { Action, Remove } from "../ui/dialog";
import { Check, Input, TypeToConfirm, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";

type Tenant = Reply<"/v1/tenant">;

const [MIB, GIB] = [2 ** 20, 2 ** 30];
const NO_LIMIT = "No limit";

const usage = ({ used, capacity }: Tenant) => (capacity ? `${bytes(used)} of ${bytes(capacity)}` : bytes(used));
const bandwidth = (it: Tenant) => (it.bandwidth ? `${bytes(it.bandwidth)}/s` : NO_LIMIT);
const operations = (it: Tenant) => (it.operations ? `${count(it.operations)}/s` : NO_LIMIT);
const addresses = (it: Tenant) => (it.name === "default" ? "All others" : it.addresses.join(", ") || "None");

function Settings({ tenant }: { tenant?: Tenant }) {
  const limit = (value: number | null | undefined, unit = 1) => ({
    type: "number",
    optional: true,
    placeholder: NO_LIMIT,
    defaultValue: value ? value / unit : undefined,
  });
  return (
    <>
      <Input
        label="Addresses"
        name="addresses"
        optional
        defaultValue={tenant?.addresses.join(", ")}
        hint="IP addresses of this server. NFS and SMB serve only this tenant at them."
      />
      <Input label="Capacity in GiB" name="capacity" min={0} step="any" {...limit(tenant?.capacity, GIB)} />
      <div className="columns">
        <Input label="MiB/s per node" name="bandwidth" min={1} step="any" {...limit(tenant?.bandwidth, MIB)} />
        <Input label="Operations/s per node" name="operations" min={10} {...limit(tenant?.operations)} />
      </div>
    </>
  );
}

/** An empty field is 0, which removes the limit. */
const settingsOf = (values: Values) => ({
  addresses: values.list("addresses"),
  capacity: Math.round(values.number("capacity") * GIB),
  bandwidth: Math.round(values.number("bandwidth") * MIB),
  operations: values.number("operations"),
});

async function create(values: Values) {
  const made = await call(
    api.POST("/v1/tenants", { body: { name: values.text("name"), settings: settingsOf(values) } }),
  );
  return `Created tenant ${made.name}`;
}

function Actions({ tenant }: { tenant: Tenant }) {
  const path = { name: tenant.name };
  const save = (values: Values) =>
    call(api.PUT("/v1/tenants/{name}", { params: { path }, body: settingsOf(values) })).then(
      () => `Saved ${tenant.name}`,
    );
  const remove = (values: Values) =>
    call(api.DELETE("/v1/tenants/{name}", { params: { path, query: { force: values.flag("force") } } }));
  return (
    <>
      <LinkButton label={`Enter ${tenant.name}`} icon={LogIn} look="small" href={tenantLink(tenant.name)} />
      <Action
        label={`Edit tenant ${tenant.name}`}
        basis={[tenant.addresses, tenant.capacity, tenant.bandwidth, tenant.operations]}
        icon={Pencil}
        look="icon"
        submit="Save"
        run={save}
      >
        <Settings tenant={tenant} />
      </Action>
      <Remove what={`tenant ${tenant.name}`} run={remove}>
        <Notice tone="warning">Its filesystems, users, keys and administrators are deleted for good.</Notice>
        <Check name="force" label="Also if it has files or snapshots" />
        <TypeToConfirm word={tenant.name} />
      </Remove>
    </>
  );
}

export function Tenants() {
  const query = useGet("/v1/tenants");
  const add = (
    <Action label="Create tenant" icon={Plus} look="primary" submit="Create" run={create}>
      <Input label="Name" name="name" pattern="[a-z][a-z0-9\-]{0,31}" hint="Lower-case letters, digits and “-”." />
      <Settings />
    </Action>
  );
  return (
    <Page
      title="Tenants"
      about="Each has its own filesystems, users, shares and administrators, and sees nothing of the others."
      actions={add}
    >
      <Card>
        <Loaded query={query}>
          {({ tenants }) => (
            <Table
              rows={tenants}
              id={(it) => it.name}
              text={(it) => `${it.name} ${it.addresses.join(" ")}`}
              columns={[
                ["Name", (it) => it.name, "name"],
                ["Addresses", addresses],
                ["Filesystems", (it) => count(it.filesystems), "number"],
                ["Used", usage, "number"],
                ["Bandwidth", bandwidth, "number"],
                ["Operations", operations, "number"],
              ]}
              actions={(it) => it.name !== "default" && <Actions tenant={it} />}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

export function TenantOverview() {
  return (
    <Page title="Overview" about="Only a cluster administrator can change the addresses and the limits.">
      <Card>
        <Loaded query={useGet("/v1/tenant")}>
          {(it) => (
            <div className="stack">
              {it.capacity != null && <Meter label="Used capacity" value={it.used} total={it.capacity} />}
              <Facts
                facts={[
                  ["Tenant", it.name],
                  ["Used", usage(it)],
                  ["Filesystems", count(it.filesystems)],
                  ["NFS and SMB addresses", addresses(it)],
                  ["Bandwidth per node", bandwidth(it)],
                  ["Operations per node", operations(it)],
                ]}
              />
            </div>
          )}
        </Loaded>
      </Card>
    </Page>
  );
}
