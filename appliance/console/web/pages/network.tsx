// The interfaces of this node, and the network settings of an appliance.

import { Cable, Check as CheckIcon, Pencil, Undo2 } from "lucide-react";
import { useEffect, useState } from "react";
import { api, cache, call, useGet, type Reply } from "../api/client";
import { link } from "../route";
import { Badge, Card, Empty, Facts, Message, Notice, Page } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Check, Input, Select, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";

type Report = Reply<"/v1/network">;
type Appliance = NonNullable<Report["appliance"]>;
type Settings = Appliance["settings"];

const CONFIRM_SECONDS = 180;
const BOND_MODES = ["active-backup", "802.3ad", "balance-alb", "balance-tlb", "balance-xor", "balance-rr"];

async function change(values: Values) {
  const settings = {
    interfaces: values.checked("interfaces"),
    bond: values.optional("bond"),
    vlan: values.optionalNumber("vlan"),
    address: values.optional("address"),
    gateway: values.optional("gateway"),
    dns: values.list("dns"),
    ntp: values.list("ntp"),
    search: values.list("search"),
  };
  const body = { settings, confirm_seconds: values.number("seconds") };
  // This may be the last reply at this address.
  cache.setQueryData(["/v1/network"], await call(api.PUT("/v1/network", { body })));
  return "Trying the new settings";
}

function Fields({ settings, ports }: { settings: Settings; ports: Report["interfaces"] }) {
  const [chosen, setChosen] = useState(
    (settings.interfaces ?? []).filter((it) => ports.some(({ name }) => name === it)),
  );
  const toggle = (name: string, on: boolean) => setChosen(on ? [...chosen, name] : chosen.filter((it) => it !== name));
  const modes = BOND_MODES.map((mode): [string, string] => [mode, mode]);
  return (
    <>
      <p className="muted">Choose one port, or several for a bond. With none, every port uses DHCP.</p>
      {ports.map(({ name, up, mac }) => (
        <Check
          key={name}
          label={name}
          hint={`${mac ?? ""} ${up ? "with" : "without"} a link`}
          name="interfaces"
          value={name}
          checked={chosen.includes(name)}
          onChange={(event) => toggle(name, event.target.checked)}
        />
      ))}
      {chosen.length > 0 && (
        <>
          <div className="columns">
            <Select
              label="Bond"
              name="bond"
              defaultValue={settings.bond ?? undefined}
              options={chosen.length > 1 ? modes : [["", "None"], ...modes]}
            />
            <Input
              label="VLAN"
              name="vlan"
              optional
              type="number"
              min={1}
              max={4094}
              defaultValue={settings.vlan ?? ""}
            />
          </div>
          <div className="columns">
            <Input
              label="Address"
              name="address"
              optional
              defaultValue={settings.address ?? ""}
              hint="Such as 10.0.0.5/24. Empty for DHCP."
            />
            <Input label="Gateway" name="gateway" optional defaultValue={settings.gateway ?? ""} />
          </div>
        </>
      )}
      <div className="columns">
        <Input label="DNS servers" name="dns" optional defaultValue={settings.dns?.join(", ")} />
        <Input label="Time servers" name="ntp" optional defaultValue={settings.ntp?.join(", ")} />
      </div>
      <Input label="Search domains" name="search" optional defaultValue={settings.search?.join(", ")} />
      <Input
        label="Seconds to confirm"
        name="seconds"
        type="number"
        min={10}
        max={3600}
        defaultValue={CONFIRM_SECONDS}
        hint="Clients may be interrupted. The former settings return unless you confirm the new ones in this time."
      />
    </>
  );
}

/** It counts on its own, since the server may no longer answer at this address. */
function Countdown({ until }: { until: number }) {
  const [now, setNow] = useState(() => Date.now());
  useEffect(() => {
    const timer = setInterval(() => setNow(Date.now()), 250);
    return () => clearInterval(timer);
  }, []);
  return <strong>{Math.max(0, Math.round((until - now) / 1000))} s</strong>;
}

/** This page at a static address, unless the browser uses that already. */
function pageAt(address: string | null | undefined) {
  const host = address?.split("/")[0];
  if (!host || host === location.hostname) return undefined;
  return `${location.protocol}//${host}${location.port && `:${location.port}`}/${link("network")}`;
}

function Trial({ appliance: { trial, settings }, readAt }: { appliance: Appliance; readAt: number }) {
  if (!trial) return null;
  if (trial.seconds_left === 0) return <Notice tone="warning">The former settings are returning.</Notice>;
  const moved = pageAt(settings.address);
  const keep = () => call(api.POST("/v1/network/confirm")).then(() => "Kept the new settings");
  const undo = () => call(api.POST("/v1/network/undo")).then(() => "The former settings return");
  return (
    <Notice tone="warning">
      <div className="stack">
        <p>
          {trial.applied ? "These settings are on trial." : "These settings are being applied."} The former ones return
          in <Countdown until={readAt + trial.seconds_left * 1000} /> unless you keep these.{" "}
          {moved && (
            <>
              If this page stops answering, log in at <a href={moved}>{moved}</a>.
            </>
          )}
        </p>
        <div className="actions">
          {trial.applied && (
            <Action label="Keep the settings" icon={CheckIcon} look="primary" submit="Keep" run={keep}>
              <p>The new settings become permanent.</p>
            </Action>
          )}
          <Action label="Undo the change" icon={Undo2} submit="Undo" run={undo}>
            <p>The former settings return at once.</p>
          </Action>
        </div>
      </div>
    </Notice>
  );
}

function SettingsCard({ appliance, interfaces }: { appliance: Appliance; interfaces: Report["interfaces"] }) {
  const { settings, trial, undone, dns_in_use, clock_synchronized } = appliance;
  const edit = !trial && (
    <Action label="Change" title="Change the network" basis={settings} icon={Pencil} submit="Try" run={change}>
      <Fields settings={settings} ports={interfaces.filter((it) => it.physical)} />
    </Action>
  );
  const clock = clock_synchronized ? (
    <Badge tone="good">Synchronized</Badge>
  ) : (
    <Badge tone="warning">Not synchronized</Badge>
  );
  return (
    <Card title="Settings" actions={edit}>
      {undone && (
        <Notice tone="warning">
          <Message text={`${undone}.`} />
        </Notice>
      )}
      <Facts
        facts={[
          ["Ports", settings.interfaces?.join(", ") || "All"],
          ["Bond", settings.bond ?? "None"],
          ["VLAN", settings.vlan ?? "None"],
          ["Address", settings.address ?? "From DHCP"],
          ["Gateway", settings.gateway ?? (settings.address ? "None" : "From DHCP")],
          ["DNS servers", settings.dns?.join(", ") || (settings.address ? "None" : "From DHCP")],
          ["DNS servers in use", dns_in_use.join(", ") || "None"],
          ["Search domains", settings.search?.join(", ") || (settings.address ? "None" : "From DHCP")],
          ["Time servers", settings.ntp?.join(", ") || "From DHCP, or Debian's"],
          ["Clock", clock],
        ]}
      />
    </Card>
  );
}

const speed = (mbit: number) => (mbit >= 1000 ? `${mbit / 1000} Gbit/s` : `${mbit} Mbit/s`);

export function Network() {
  const query = useGet("/v1/network", { seconds: 3 });
  const about = `The interfaces of ${query.data?.host ?? "this server"}. In a cluster, each node's console shows its own.`;
  return (
    <Page title="Network" about={about}>
      <Loaded query={query}>
        {({ appliance, interfaces }) => (
          <>
            {appliance ? (
              <>
                <Trial appliance={appliance} readAt={query.dataUpdatedAt} />
                <SettingsCard appliance={appliance} interfaces={interfaces} />
              </>
            ) : (
              <Notice>This server is not a Plexus appliance: change its network with the system's own tools.</Notice>
            )}
            <Card title="Interfaces">
              <Table
                rows={interfaces}
                id={(it) => it.name}
                text={(it) => `${it.name} ${it.addresses.join(" ")}`}
                empty={<Empty icon={Cable} title="No interface other than loopback" />}
                columns={[
                  ["Name", (it) => it.name, "name"],
                  ["Link", (it) => <Badge tone={it.up ? "good" : "neutral"}>{it.up ? "Up" : "Down"}</Badge>],
                  ["Speed", (it) => (it.speed_mbit ? speed(it.speed_mbit) : "")],
                  ["MAC address", (it) => it.mac],
                  ["Addresses", (it) => (it.member_of ? `Part of ${it.member_of}` : it.addresses.join(", ")), "wide"],
                ]}
              />
            </Card>
          </>
        )}
      </Loaded>
    </Page>
  );
}
