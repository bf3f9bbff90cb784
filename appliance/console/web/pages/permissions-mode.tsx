// The dialog for a file's owner, group and mode.

import { UserCog } from "lucide-react";
import { api, call } from "../api/client";
import { fileName } from "../text/format";
import { Notice } from "../ui/basics";
import { Action } from "../ui/dialog";
import { Check, type Values } from "../ui/form";
import { PrincipalsInput } from "../ui/picker";
import type { Acl } from "./permissions-entries";

function Fields({ acl }: { acl: Acl }) {
  const bit = (value: number) => ({ name: "bit", value, defaultChecked: (acl.mode & value) !== 0 });
  const rights = ["Read", "Write", acl.directory ? "Enter" : "Execute"];
  return (
    <>
      {acl.stored && <Notice tone="warning">Changing the mode limits what the ACL allows.</Notice>}
      <div className="columns">
        <PrincipalsInput
          label="Owner"
          name="uid"
          only="uid:"
          single={acl.owner}
          hint="The owner can change the permissions."
        />
        <PrincipalsInput label="Group" name="gid" only="gid:" single={acl.group} hint="Search by name or id." />
      </div>
      <div className="card">
        <table>
          <thead>
            <tr>
              <th aria-label="Class" />
              {rights.map((right) => (
                <th key={right} scope="col">
                  {right}
                </th>
              ))}
            </tr>
          </thead>
          <tbody>
            {["Owner", "Group", "Others"].map((who, row) => (
              <tr key={who}>
                <td>{who}</td>
                {rights.map((right, column) => (
                  <td key={right}>
                    <input type="checkbox" aria-label={`${who}: ${right}`} {...bit(0o400 >> (3 * row + column))} />
                  </td>
                ))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {acl.directory && (
        <>
          <Check label="New files get this directory's group (setgid)" {...bit(0o2000)} />
          <Check label="Users can delete only their own files (sticky)" {...bit(0o1000)} />
        </>
      )}
    </>
  );
}

export function OwnerAndMode({ path, acl }: { path: string; acl: Acl }) {
  async function save(values: Values) {
    const changed = (value: number, old: number) => (value === old ? undefined : value);
    const id = (who: string) => Number(who.split(":")[1]);
    const uid = changed(id(values.text("uid")), id(acl.owner.who));
    const gid = changed(id(values.text("gid")), id(acl.group.who));
    // Bits without a box stay, except that a file with a new owner or group loses setuid and setgid.
    const kept = acl.directory ? 0o4000 : (uid ?? gid) === undefined ? 0o7000 : 0o1000;
    const mode = changed(
      values.checked("bit").reduce((sum, bit) => sum | Number(bit), acl.mode & kept),
      acl.mode,
    );
    await call(api.PUT("/v1/files/permissions", { params: { query: { path, mode, uid, gid } } }));
    return `Saved the permissions of ${fileName(path)}`;
  }
  return (
    <Action
      label="Owner and mode"
      basis={[acl.owner.who, acl.group.who, acl.mode]}
      icon={UserCog}
      submit="Save"
      run={save}
    >
      <Fields acl={acl} />
    </Action>
  );
}
