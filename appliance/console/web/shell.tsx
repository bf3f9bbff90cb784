// The navigation, and the table of pages.

import * as icons from "lucide-react";
import { Component, useEffect, useRef, useState, type ComponentType, type ReactNode } from "react";
import {
  ApiError,
  messageOf,
  session,
  tenantLink,
  useAlerts,
  useGet,
  useIsAdmin,
  useStatus,
  useTenant,
} from "./api/client";
import { endSession } from "./api/oidc";
import logo from "./logo.svg";
import { Administrators, changeOwnPassword, ROLE_NAMES } from "./pages/administrators";
import { Activity } from "./pages/activity";
import { Alerts } from "./pages/alerts";
import { Audit } from "./pages/audit";
import { Buckets } from "./pages/buckets";
import { Clients } from "./pages/clients";
import { Dashboard } from "./pages/dashboard";
import { Directory } from "./pages/directory";
import { Drives } from "./pages/drives";
import { Events } from "./pages/events";
import { Exports } from "./pages/exports";
import { Files } from "./pages/files";
import { Filesystems } from "./pages/filesystems";
import { Imports } from "./pages/imports";
import { Kerberos } from "./pages/kerberos";
import { Maintenance } from "./pages/maintenance";
import { MountTokens } from "./pages/mount-tokens";
import { Network } from "./pages/network";
import { Nodes } from "./pages/nodes";
import { Quotas } from "./pages/quotas";
import { RecycleBin } from "./pages/recycle-bin";
import { Replication } from "./pages/replication";
import { Settings, SettingsTrial } from "./pages/settings";
import { Shares } from "./pages/shares";
import { changeOwnSecondFactor } from "./pages/second-factor";
import { SignOn } from "./pages/sign-on";
import { Snapshots } from "./pages/snapshots";
import { Space } from "./pages/space";
import { Tier } from "./pages/tier";
import { TenantOverview, Tenants } from "./pages/tenants";
import { Users } from "./pages/users";
import { link, useRoute } from "./route";
import { toggleTheme, useTheme } from "./theme";
import { Button, Empty, Notice } from "./ui/basics";
import { showDialog } from "./ui/dialog";
import { Sections } from "./ui/navigation";

type Entry = [page: string, label: string, icon: icons.LucideIcon, view: ComponentType, role?: "admin"];

const SECTIONS: [string, Entry[]][] = [
  ["", [["", "Dashboard", icons.Gauge, Dashboard]]],
  [
    "Data",
    [
      ["filesystems", "Filesystems", icons.Database, Filesystems],
      ["files", "Files", icons.FolderOpen, Files, "admin"],
      ["imports", "Imports", icons.Import, Imports, "admin"],
      ["quotas", "Quotas", icons.PieChart, Quotas],
      ["space", "Space", icons.TrendingUp, Space],
      ["activity", "Activity", icons.Activity, Activity, "admin"],
      ["snapshots", "Snapshots", icons.Camera, Snapshots],
      ["replication", "Replication", icons.ArrowRightLeft, Replication],
      ["recycle-bin", "Recycle bin", icons.Trash2, RecycleBin, "admin"],
      ["tier", "Object tier", icons.Cloud, Tier],
    ],
  ],
  [
    "Access",
    [
      ["shares", "SMB shares", icons.Share2, Shares],
      ["exports", "NFS exports", icons.Network, Exports],
      ["buckets", "S3 buckets", icons.Archive, Buckets],
      ["mount-tokens", "Mount tokens", icons.Ticket, MountTokens],
      ["audit", "Audit", icons.ClipboardList, Audit],
      ["users", "Users and groups", icons.Users, Users],
      ["directory", "Directory", icons.BookUser, Directory],
      ["kerberos", "Kerberos", icons.KeyRound, Kerberos],
      ["clients", "Clients", icons.MonitorSmartphone, Clients],
    ],
  ],
  [
    "Hardware",
    [
      ["drives", "Drives", icons.HardDrive, Drives],
      ["nodes", "Nodes", icons.Server, Nodes],
      ["network", "Network", icons.Cable, Network],
    ],
  ],
  [
    "System",
    [
      ["settings", "Settings", icons.Settings, Settings],
      ["alerts", "Alerts", icons.Bell, Alerts],
      ["events", "Events", icons.ScrollText, Events],
      ["tenants", "Tenants", icons.Building2, Tenants],
      ["sign-on", "Single sign-on", icons.LogIn, SignOn, "admin"],
      ["administrators", "Administrators", icons.ShieldCheck, Administrators, "admin"],
      ["maintenance", "Maintenance", icons.Wrench, Maintenance, "admin"],
    ],
  ],
];

/** The pages that exist inside a tenant. */
const OF_TENANTS =
  "filesystems files snapshots replication recycle-bin quotas space activity shares exports buckets mount-tokens audit users directory kerberos administrators".split(
    " ",
  );
const TENANT_SECTIONS: typeof SECTIONS = [
  ["", [["", "Overview", icons.Gauge, TenantOverview]]],
  ...SECTIONS.map(([section, entries]): [string, Entry[]] => [
    section,
    entries.filter(([page]) => OF_TENANTS.includes(page)),
  ]),
];

export function logOut() {
  endSession().then(
    (next) => (next || location.search ? location.assign(next ?? "/") : session.set(null)),
    (error) => showDialog("You are still logged in", <Notice tone="critical">{messageOf(error)}</Notice>),
  );
}

/** Keeps the navigation usable if a page throws. */
class Boundary extends Component<{ children: ReactNode }, { error?: string }> {
  override state: { error?: string } = {};
  static getDerivedStateFromError = (error: unknown) => ({ error: messageOf(error) });
  override render() {
    if (this.state.error === undefined) return this.props.children;
    return (
      <Empty icon={icons.Bug} title="This page could not be shown">
        <p>{this.state.error}</p>
        <Button label="Reload" onClick={() => location.reload()} />
      </Empty>
    );
  }
}

function AlertCount() {
  const alerts = useAlerts().data?.alerts.filter((alert) => !alert.silence) ?? [];
  const tone = alerts.some((alert) => alert.severity === "critical") ? "critical" : "warning";
  return alerts.length > 0 && <span className={`badge count ${tone}`}>{alerts.length}</span>;
}

function Account() {
  const [current, dark] = [session.useValue(), useTheme() === "dark"];
  const isLocal = useGet("/v1/session/sign-on", { seconds: 600 }).data?.local ?? true;
  return (
    <div className="account">
      <div>
        <strong>{current?.name}</strong>
        <small>{current && ROLE_NAMES[current.role]}</small>
      </div>
      <Button
        label={dark ? "Light theme" : "Dark theme"}
        icon={dark ? icons.Sun : icons.Moon}
        look="icon"
        onClick={toggleTheme}
      />
      {isLocal && (
        <>
          <Button label="Change your password" icon={icons.KeyRound} look="icon" onClick={changeOwnPassword} />
          <Button label="Your second factor" icon={icons.Smartphone} look="icon" onClick={changeOwnSecondFactor} />
        </>
      )}
      <Button label="Log out" icon={icons.LogOut} look="icon" onClick={logOut} />
    </div>
  );
}

export function Shell() {
  const [{ page }, isAdmin, { error }] = [useRoute(), useIsAdmin(), useStatus()];
  const [menuOpen, setMenuOpen] = useState(false);
  const main = useRef<HTMLElement>(null);
  useEffect(() => {
    main.current?.focus({ preventScroll: true });
    scrollTo(0, 0);
  }, [page]);
  const allowed = (entries: Entry[]) => entries.filter((entry) => isAdmin || !entry[4]);
  const [tenant, mayLeave] = [useTenant(), !session.useValue()?.tenant];
  // Only the cluster's administrators choose where a tenant's audit records go.
  const offered = ([title, entries]: [string, Entry[]]): [string, Entry[]] => [
    title,
    entries.filter(([name]) => mayLeave || name !== "audit"),
  ];
  const sections = (tenant ? TENANT_SECTIONS : SECTIONS)
    .map(offered)
    .filter(([, entries]) => allowed(entries).length > 0);
  const View = sections.flatMap(([, entries]) => allowed(entries)).find(([name]) => name === page)?.[3];
  return (
    <div className="shell">
      <button type="button" className="button primary skip" onClick={() => main.current?.focus()}>
        Skip to the page
      </button>
      <aside className={menuOpen ? "open" : undefined}>
        <div className="brand">
          <img src={logo} alt="" /> Plexus
          <Button
            label="Menu"
            icon={icons.Menu}
            look="icon"
            aria-expanded={menuOpen}
            onClick={() => setMenuOpen(!menuOpen)}
          />
        </div>
        <nav aria-label="Pages" onClick={() => setMenuOpen(false)}>
          {tenant && (
            <div>
              <p>Tenant {tenant}</p>
              {mayLeave && (
                <a href={tenantLink(null)}>
                  <icons.ArrowLeft aria-hidden />
                  Back to the cluster
                </a>
              )}
            </div>
          )}
          <Sections
            sections={sections.map(([title, entries]) => ({
              title,
              isCurrent: entries.some(([name]) => name === page),
              badge: entries.some(([name]) => name === "alerts") && <AlertCount />,
              links: allowed(entries).map(([name, label, Icon]) => (
                <a key={name} href={link(name)} aria-current={name === page ? "page" : undefined}>
                  <Icon aria-hidden />
                  {label}
                  {name === "alerts" && <AlertCount />}
                </a>
              )),
            }))}
          />
        </nav>
        <Account />
      </aside>
      <main ref={main} tabIndex={-1}>
        {error instanceof ApiError && error.kind === "unreachable" && (
          <Notice tone="critical">The server does not answer. The console keeps trying.</Notice>
        )}
        <SettingsTrial />
        <Boundary key={page}>
          {View ? (
            <View />
          ) : (
            <Empty icon={icons.Compass} title="There is no such page for your role">
              <a href={link("")}>Go to the dashboard</a>
            </Empty>
          )}
        </Boundary>
      </main>
    </div>
  );
}
