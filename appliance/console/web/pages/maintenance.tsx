// Configuration backup and restore, the consistency check and the support bundle.

import { ArchiveRestore, Download, ScanSearch } from "lucide-react";
import { api, call, useGet } from "../api/client";
import { plural } from "../text/format";
import { Card, LinkButton, Notice, Page } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Input, TypeToConfirm, type Values } from "../ui/form";
import { SystemSlots } from "./system";

const DAMAGE_SHOWN = 50;

async function restore(values: Values) {
  // The file is sent as it is: parsing it here would round large integers.
  const text = await values.file("backup").text();
  const { restored, created_filesystems, revived_users } = await call(
    api.POST("/v1/restore", { body: {} as never, bodySerializer: () => text }),
  );
  return (
    <Notice tone="good">
      <p>Restored: {restored.join(", ") || "nothing"}.</p>
      {created_filesystems.length > 0 && <p>Created empty filesystems: {created_filesystems.join(", ")}.</p>}
      {revived_users && <p>Users who have their old access again: {revived_users.join(", ")}.</p>}
    </Notice>
  );
}

async function check() {
  const { inodes, chunks, damage, receiving } = await call(api.POST("/v1/fsck"));
  return (
    <>
      <Notice tone={damage.length > 0 ? "critical" : "good"}>
        Checked {plural(inodes, "inode")} and {plural(chunks, "chunk")}, and found{" "}
        {damage.length > 0 ? plural(damage.length, "problem") : "no damage"}.
      </Notice>
      {receiving && <p>Not checked, because a snapshot is arriving: the tree of {receiving.join(", ")}.</p>}
      {damage.slice(0, DAMAGE_SHOWN).map((found, n) => (
        <code key={n}>{found.what}</code>
      ))}
      {damage.length > DAMAGE_SHOWN && (
        <p>
          <code>plexus fsck</code> lists all of them.
        </p>
      )}
    </>
  );
}

/** Shown only while the stored data have an older version than this release implements. */
function Upgrade() {
  const { data } = useGet("/v1/upgrade", { seconds: 30 });
  if (!data || data.version >= data.newest_version) return null;
  const finish = (
    <Action
      label="Finish the upgrade"
      submit="Finish"
      danger
      run={() => call(api.POST("/v1/upgrade/finish")).then(() => "Finished the upgrade")}
    >
      <Notice tone="warning">
        Older releases cannot open the data afterwards. Every node must be up and run the new release.
      </Notice>
    </Action>
  );
  return (
    <Card title="Upgrade" actions={finish}>
      <p className="padded muted">
        The data have version {data.version}, so the features of version {data.newest_version} are off.{" "}
        {data.nodes.map(
          (node) => `Node ${node.id} ${node.up ? `runs ${node.release ?? "an older release"}` : "is down"}. `,
        )}
      </p>
    </Card>
  );
}

export function Maintenance() {
  const backup = (
    <>
      <Action
        label="Restore"
        title="Restore the configuration"
        icon={ArchiveRestore}
        submit="Restore"
        danger
        run={restore}
      >
        <Notice tone="warning">
          The settings in the backup replace the present ones. That brings back its passwords, yours included, and
          tokens that were revoked since. Files are not changed.
        </Notice>
        <Input label="Backup file" name="backup" type="file" accept=".json,application/json" />
        <TypeToConfirm word="restore" />
      </Action>
      <LinkButton
        label="Download backup"
        icon={Download}
        href="/v1/backup"
        download={`plexus-backup-${new Date().toISOString().slice(0, 10)}.json`}
      />
    </>
  );
  const fsck = (
    <Action label="Run a check" icon={ScanSearch} submit="Start" run={check}>
      <p>The check reads all metadata while clients keep working. With many files it takes a long time.</p>
    </Action>
  );
  return (
    <Page title="Maintenance">
      <SystemSlots />
      <Upgrade />
      <Card title="Configuration backup" actions={backup}>
        <p className="padded muted">
          One file with the users, shares, exports, keys and other settings, but none of your files. It holds secrets:
          keep it safe.
        </p>
      </Card>
      <Card title="Consistency check" actions={fsck}>
        <p className="padded muted">
          Compares directories, files and chunks with each other and reports damage. It changes nothing.
        </p>
      </Card>
      <Card
        title="Support bundle"
        actions={<LinkButton label="Download bundle" icon={Download} href="/v1/support-bundle" download />}
      >
        <p className="padded muted">
          The state and recent events of this system, for a bug report. It holds names and addresses, but no passwords,
          keys or file contents.
        </p>
      </Card>
    </Page>
  );
}
