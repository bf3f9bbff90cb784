// The dialog that shows who gains or loses access by a new ACL, and then applies it.

import { ArrowRight } from "lucide-react";
import { useState } from "react";
import { api, call, messageOf } from "../api/client";
import type { components } from "../api/schema";
import { count, fileName, plural } from "../text/format";
import { rightNames, summary, WRITE_ACL } from "../text/rights";
import { Badge, Button, Notice } from "../ui/basics";
import { showForm } from "../ui/dialog";
import { PrincipalName, type Principal } from "../ui/picker";
import { Table, type Column } from "../ui/table";

type Schemas = components["schemas"];
type Change = Schemas["AccessChange"];

const gains = (it: Change) => !!(it.after & ~it.before || it.new_items_after & ~it.new_items_before || it.gains_below);
const loses = (it: Change) => !!(it.before & ~it.after || it.new_items_before & ~it.new_items_after || it.losses_below);

function Step({ before, after, directory }: { before: number; after: number; directory: boolean }) {
  if (before === after) return <span className="muted">No change</span>;
  const [gained, lost] = [rightNames(after & ~before, directory), rightNames(before & ~after, directory)];
  const details = [gained && `Gains: ${gained}`, lost && `Loses: ${lost}`].filter(Boolean).join("\n");
  if (summary(before) === summary(after)) return <span className="step">{details}</span>;
  return (
    <span className="step" title={details}>
      <span className="muted">{summary(before)}</span> <ArrowRight aria-label="becomes" /> {summary(after)}
    </span>
  );
}

const Failures = ({ outcome }: { outcome: Schemas["AclOutcome"] }) =>
  outcome.failed > 0 && (
    <Notice tone="critical">
      {plural(outcome.failed, "item")} cannot be changed:
      {outcome.failures.map((why, n) => (
        <small key={n}>{why}</small>
      ))}
    </Notice>
  );

function Preview({
  preview,
  directory,
  below,
}: {
  preview: Schemas["AclPreview"];
  directory: boolean;
  below: boolean;
}) {
  const { changes, outcome, complete } = preview;
  const columns: Column<Change>[] = [
    ["User or group", (it) => <PrincipalName {...it.principal} />],
    [
      "Access",
      (it) => (
        <span className="inline">
          {gains(it) && <Badge tone="warning">Gains</Badge>}
          {loses(it) && <Badge tone="critical">Loses</Badge>}
        </span>
      ),
    ],
    [
      directory ? "This directory" : "This file",
      (it) => <Step before={it.before} after={it.after} directory={directory} />,
    ],
  ];
  if (directory)
    columns.push([
      "New items in it",
      (it) => <Step before={it.new_items_before} after={it.new_items_after} directory />,
    ]);
  if (below)
    columns.push([
      "Existing items",
      (it) => (
        <>
          {it.gains_below > 0 && <div>Gains on {count(it.gains_below)}</div>}
          {it.losses_below > 0 && <div>Loses on {count(it.losses_below)}</div>}
          {it.gains_below + it.losses_below === 0 && <span className="muted">No change</span>}
        </>
      ),
    ]);
  return (
    <div className="stack review">
      <p>
        {below
          ? `This changes ${count(outcome.changed)} of ${plural(outcome.examined, "item")}.`
          : directory && "Existing contents keep their permissions."}{" "}
        {outcome.protected > 0 && `It leaves out ${plural(outcome.protected, "item")} whose inheritance is off.`} Files
        that are open stay usable.
      </p>
      {!complete && (
        <Notice tone="warning">
          Only the first {plural(outcome.examined, "item")} were examined. The change applies to all, and continues if
          you close this page.
        </Notice>
      )}
      {outcome.with_own_entries > 0 && (
        <Notice tone="warning">
          The own entries of {plural(outcome.with_own_entries, "item")} stay, and may still give access. To remove them,
          choose “Replace all permissions below”.
        </Notice>
      )}
      {outcome.hard_linked > 0 && (
        <Notice tone="warning">
          The change also applies to the other hard links of {plural(outcome.hard_linked, "file")}, wherever they are.
        </Notice>
      )}
      <Failures outcome={outcome} />
      <div className="card">
        <Table
          rows={changes}
          id={(it) => it.principal.who}
          text={(it) => it.principal.name}
          columns={columns}
          empty={<p className="padded">No user or group gains or loses access.</p>}
        />
      </div>
      <small>
        A group stands for a member who is in no other group. The directories above and the share can limit access
        further.
      </small>
    </div>
  );
}

function OfferOwner({ change, acl }: { change: Schemas["SetAcl"]; acl: Schemas["AclReport"] }) {
  const [error, setError] = useState<string>();
  const accept = () =>
    void review(change, acl, { who: "uid:0", name: "root" }).catch((error) => setError(messageOf(error)));
  return (
    <Notice tone="warning">
      <p>{acl.owner.name} loses access, but as the owner can change the permissions back.</p>
      {error && <p role="alert">{error}</p>}
      <Button label="Make root the owner" look="small" onClick={accept} />
    </Notice>
  );
}

export async function review(change: Schemas["SetAcl"], acl: Schemas["AclReport"], owner?: Principal): Promise<void> {
  const body = { ...change, owner: owner?.who };
  const preview = await call(api.POST("/v1/files/acl/preview", { body }));
  async function apply() {
    const outcome = await call(api.PUT("/v1/files/acl", { body }));
    const done = `Changed the permissions of ${plural(outcome.changed, "item")}`;
    if (outcome.failed === 0) return done;
    return (
      <>
        <p>{done}.</p>
        <Failures outcome={outcome} />
      </>
    );
  }
  const ownerCanUndo = preview.changes.some(
    (it) => it.principal.who === acl.owner.who && it.before & ~it.after && it.after & WRITE_ACL,
  );
  showForm({
    title: `Change the permissions of ${fileName(body.path)}`,
    submit: "Apply",
    danger: body.below === "replace",
    run: apply,
    children: (
      <>
        {owner && (
          <Notice>
            {owner.name} becomes the owner{body.below && ", also of the contents"}. User quotas follow the owner.
          </Notice>
        )}
        {!owner && ownerCanUndo && <OfferOwner change={change} acl={acl} />}
        <Preview preview={preview} directory={acl.directory} below={!!body.below} />
      </>
    ),
  });
}
