// Local groups and their members.

import { Pencil, Plus, UsersRound } from "lucide-react";
import { api, call, useGet, type Reply } from "../api/client";
import { NONE } from "../text/format";
import { Card, Empty } from "../ui/basics";
import { Action, Remove } from "../ui/dialog";
import { Check, IdInput, Input, type Values } from "../ui/form";
import { AccountInput } from "../ui/picker";
import { Loaded, Table } from "../ui/table";
import { NamedByShares } from "./dependents";

type Group = Reply<"/v1/groups">["groups"][number];
type User = Reply<"/v1/users">["users"][number];

async function create(values: Values) {
  await call(api.POST("/v1/groups", { body: { name: values.text("name"), gid: values.optionalNumber("gid") } }));
  return `Created group ${values.text("name")}`;
}

function Members({ group, users }: { group: Group; users: User[] }) {
  const isPrimary = (user: User) => user.gid === group.gid;
  async function save(values: Values) {
    for (const user of users.filter((it) => !isPrimary(it))) {
      const wanted = values.checked("member").includes(user.name);
      const params = { path: { name: group.name, user: user.name } };
      if (wanted === group.members.includes(user.name)) continue;
      await call(
        wanted
          ? api.PUT("/v1/groups/{name}/members/{user}", { params })
          : api.DELETE("/v1/groups/{name}/members/{user}", { params }),
      );
    }
    return `Saved the members of ${group.name}`;
  }
  return (
    <Action
      label={`Members of ${group.name}`}
      basis={[group, users.map((it) => it.uid)]}
      icon={Pencil}
      look="icon"
      submit="Save"
      run={save}
    >
      <div className="stack tight">
        {users.length === 0 && <p>There are no users yet.</p>}
        {users.map((it) => (
          <Check
            key={it.name}
            label={it.name}
            name="member"
            value={it.name}
            defaultChecked={group.members.includes(it.name)}
            disabled={isPrimary(it)}
            hint={isPrimary(it) && "This is the user's primary group."}
          />
        ))}
      </div>
    </Action>
  );
}

export function Groups({ users }: { users: User[] }) {
  const query = useGet("/v1/groups");
  const add = (
    <Action label="Create group" icon={Plus} submit="Create" run={create}>
      <Input label="Name" name="name" />
      <IdInput label="Group id" name="gid" optional placeholder="Automatic" />
    </Action>
  );
  return (
    <Card title="Groups" actions={add}>
      <Loaded query={query}>
        {({ groups }) => (
          <Table
            rows={groups}
            id={(it) => it.name}
            text={(it) => `${it.name} ${it.members.join(" ")}`}
            empty={
              <Empty icon={UsersRound} title="No groups">
                A group gives several users access to the same shares and files.
              </Empty>
            }
            columns={[
              ["Name", (it) => it.name, "name"],
              ["Group id", (it) => it.gid],
              ["Members", (it) => it.members.join(", ") || NONE, "wide"],
            ]}
            actions={(group) => (
              <>
                <Members group={group} users={users} />
                <Remove
                  basis={group.gid}
                  what={`group ${group.name}`}
                  run={() => call(api.DELETE("/v1/groups/{name}", { params: { path: { name: group.name } } }))}
                >
                  <p>Files and ACLs keep the group id {group.gid}, so do not give it to another group.</p>
                  <NamedByShares account={`@${group.name}`} />
                </Remove>
              </>
            )}
          />
        )}
      </Loaded>
    </Card>
  );
}

const administrator = (user: string) => ({ params: { path: { name: "BUILTIN\\administrators", user } } });

async function addAdministrator(values: Values) {
  await call(api.PUT("/v1/groups/{name}/members/{user}", administrator(values.text("member"))));
  return `Added ${values.text("member")}`;
}

export function AdministratorsGroup() {
  const query = useGet("/v1/groups");
  const add = (
    <Action label="Add member" icon={Plus} submit="Add" run={addAdministrator}>
      <AccountInput accounts label="Member" name="member" hint="A local user, or a user or group of the directory." />
    </Action>
  );
  return (
    <Card title="Built-in administrators" about="Over SMB, they can back up, restore and own any file." actions={add}>
      <Loaded query={query}>
        {({ administrators }) => (
          <Table
            rows={(administrators ?? []).map((name) => ({ name }))}
            id={(it) => it.name}
            text={(it) => it.name}
            empty={
              <Empty icon={UsersRound} title="No members">
                Add Domain Admins to let them set permissions from Windows.
              </Empty>
            }
            columns={[["Member", (it) => it.name, "name"]]}
            actions={({ name }) => (
              <Remove
                verb="Remove"
                what={`member ${name}`}
                run={() => call(api.DELETE("/v1/groups/{name}/members/{user}", administrator(name)))}
              >
                <p>The account and its files stay.</p>
              </Remove>
            )}
          />
        )}
      </Loaded>
    </Card>
  );
}
