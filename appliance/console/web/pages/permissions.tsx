// The permissions of one file or directory: the editor of its ACL, and the effective rights of a user.

import { useQuery } from "@tanstack/react-query";
import { ArrowLeft, Lock, X } from "lucide-react";
import { useState } from "react";
import { api, call, messageOf, refresh } from "../api/client";
import { link } from "../route";
import { fileName, modeText } from "../text/format";
import { BOTH_INHERIT, INHERITED, READ, rightName, RIGHTS } from "../text/rights";
import { Badge, Button, Card, LinkButton, Message, Notice, Page, type ButtonLook } from "../ui/basics";
import { Check, Select } from "../ui/form";
import { Picker, PrincipalName, type Principal } from "../ui/picker";
import { Loaded, Table } from "../ui/table";
import { Entries, inserted, isInherited, type Acl, type AclEntry } from "./permissions-entries";
import { OwnerAndMode } from "./permissions-mode";
import { review } from "./permissions-review";
import { NotAdmitted, ThroughShares } from "./share-access";

const BELOW = {
  "": ["Leave as they are", "Only new files and directories inherit the entries."],
  inherit: ["Apply to everything below", "Items keep their own entries. Those that do not inherit are left out."],
  replace: ["Replace all permissions below", "Every item loses its own entries, also a private or restricted one."],
} as const;

let lastKey = 0;
const keyed = (entry: AclEntry) => ({ ...entry, key: ++lastKey });

export const PermissionsLink = ({ path, ...button }: { path: string } & ButtonLook) => (
  <LinkButton icon={Lock} href={link("files", { path, view: "permissions" })} {...button} />
);

function Editor({ path, acl, onDiscard }: { path: string; acl: Acl; onDiscard: () => void }) {
  const [loaded] = useState(() => acl.entries.map(keyed));
  const [rows, setRows] = useState(loaded);
  const [inherit, setInherit] = useState<boolean>();
  const [below, setBelow] = useState<keyof typeof BELOW>("");
  const [owner, setOwner] = useState<Principal>();
  const [state, setState] = useState<{ busy?: boolean; error?: string }>({});
  const isEdited = rows !== loaded || below !== "" || !!owner;
  function switchInheritance(on: boolean) {
    const isCopy = (row: AclEntry) =>
      acl.inheritable.some(
        (it) =>
          row.allow && it.allow && it.who === row.who && it.mask === row.mask && it.flags === (row.flags | INHERITED),
      );
    const own = rows.filter((row) => !isInherited(row) && !isCopy(row));
    setRows(
      on ? [...own, ...acl.inheritable.map(keyed)] : rows.map((row) => ({ ...row, flags: row.flags & ~INHERITED })),
    );
    setInherit(on);
  }
  const add = (principal: Principal) =>
    setRows(inserted(rows, keyed({ ...principal, allow: true, mask: READ, flags: acl.directory ? BOTH_INHERIT : 0 })));
  function send() {
    if (state.busy) return;
    setState({ busy: true });
    const entries = rows.map(({ who, allow, mask, flags }) => ({ who, allow, mask, flags }));
    review({ path, entries, inherit, below: below || undefined, if_version: acl.version }, acl, owner).then(
      () => setState({}),
      (error) => setState({ error: messageOf(error) }),
    );
  }
  const actions = (
    <>
      {isEdited && <Button label="Discard" onClick={onDiscard} />}
      <Button label="Review changes" look="primary" disabled={!isEdited} aria-disabled={state.busy} onClick={send} />
    </>
  );
  const about = acl.stored
    ? "For each right, the first entry that names it decides."
    : "There is no ACL yet. These entries show the mode.";
  return (
    <Card title="Who has access" about={about} actions={actions}>
      {state.error && <Notice tone="critical">{state.error}</Notice>}
      <div className="entries">
        <Entries rows={rows} directory={acl.directory} onChange={setRows} />
      </div>
      <div className="padded stack">
        <div className="columns">
          <Picker label="Add a user or group" hint="Type the beginning of a local or directory name." onPick={add} />
          {acl.directory && (
            <Select
              label="Existing contents"
              hint={BELOW[below][1]}
              value={below}
              options={Object.entries(BELOW).map(([value, [text]]) => [value, text])}
              onChange={(event) => setBelow(event.target.value as typeof below)}
            />
          )}
        </div>
        <Picker
          label="New owner (optional)"
          hint="Existing contents get it too, if the change applies to them."
          only="uid:"
          onPick={setOwner}
        >
          {owner && (
            <div className="chosen">
              <PrincipalName {...owner} />
              <Button label="Keep the owner" icon={X} look="icon" onClick={() => setOwner(undefined)} />
            </div>
          )}
        </Picker>
        {path.includes("/") && (
          <Check
            label="Inherit from the parent directory"
            hint="Switch this off to change or remove the inherited entries."
            checked={inherit ?? acl.inherit}
            onChange={(event) => switchInheritance(event.target.checked)}
          />
        )}
      </div>
    </Card>
  );
}

function RightsOf({ path, user, directory }: { path: string; user: Principal; directory: boolean }) {
  // An id without an account has no groups.
  const name = user.name === user.who ? `${user.who.slice("uid:".length)}:65534` : user.name;
  const queryFn = () => call(api.GET("/v1/access", { params: { query: { path, user: name } } }));
  const query = useQuery({ queryKey: ["access", path, name], queryFn });
  function label(key: string) {
    const right = RIGHTS.find((it) => it[1] === key);
    return right ? rightName(right, directory) : key;
  }
  return (
    <Loaded query={query}>
      {({ rights, blocked_by }) => (
        <>
          {blocked_by && (
            <Notice tone="warning">
              {user.name} cannot reach it: {blocked_by}.
            </Notice>
          )}
          <Table
            rows={rights.filter((it) => directory || it.right !== "delete-child")}
            id={(it) => it.right}
            columns={[
              [`Right of ${user.name}`, (it) => label(it.right)],
              [
                "Result",
                (it) => <Badge tone={it.allowed ? "good" : "neutral"}>{it.allowed ? "Allowed" : "Denied"}</Badge>,
              ],
              ["Decided by", (it) => <Message text={it.reason} />, "wide"],
            ]}
          />
        </>
      )}
    </Loaded>
  );
}

function EffectiveRights({ path, directory }: { path: string; directory: boolean }) {
  const [user, setUser] = useState<Principal>();
  return (
    <Card
      title="Effective rights"
      about="What the saved permissions give a user. The rights of built-in administrators are not included."
    >
      <div className="padded">
        <Picker label="User" only="uid:" onPick={setUser} />
      </div>
      {user && <ThroughShares path={path} user={user} />}
      {user && <RightsOf path={path} user={user} directory={directory} />}
    </Card>
  );
}

export function Permissions({ path }: { path: string }) {
  const queryFn = () => call(api.GET("/v1/files/acl", { params: { query: { path } } }));
  // A new version resets the editor, so the ACL is not read again in the background.
  const query = useQuery({ queryKey: ["acl", path], queryFn, gcTime: 0, refetchOnWindowFocus: false });
  const [discarded, setDiscarded] = useState(0);
  function discard() {
    setDiscarded(discarded + 1);
    void refresh();
  }
  const listing = query.data?.directory ? path : path.replace(/\/[^/]*$/, "");
  const actions = (
    <>
      <LinkButton label="Back to the files" icon={ArrowLeft} href={link("files", { path: listing })} />
      {query.data && <OwnerAndMode path={path} acl={query.data} />}
    </>
  );
  return (
    <Page title="Permissions" about={fileName(path)} actions={actions}>
      <Loaded query={query}>
        {(acl) => (
          <>
            <dl className="card ownership">
              <dt>Owner</dt>
              <dd>
                <PrincipalName {...acl.owner} />
              </dd>
              <dt>Group</dt>
              <dd>
                <PrincipalName {...acl.group} />
              </dd>
              <dt>Mode</dt>
              <dd>
                <code>{modeText(acl.mode)}</code>
              </dd>
            </dl>
            <NotAdmitted path={path} principals={acl.entries.map((it) => it.who)} />
            <Editor key={`${acl.version} ${discarded}`} path={path} acl={acl} onDiscard={discard} />
            <EffectiveRights path={path} directory={acl.directory} />
          </>
        )}
      </Loaded>
    </Page>
  );
}
