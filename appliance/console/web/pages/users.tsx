// Local users, who log on over SMB.

import { KeyRound, Pencil, Plus, UserRound, UserRoundCheck, UserRoundX } from "lucide-react";
import { api, call, useGet } from "../api/client";
import { NONE } from "../text/format";
import { Badge, Card, Empty, Page } from "../ui/basics";
import { Action, Remove } from "../ui/dialog";
import { IdInput, Input, NewPassword, type Values } from "../ui/form";
import { PrincipalsInput } from "../ui/picker";
import { Loaded, Table } from "../ui/table";
import { NamedByShares } from "./dependents";
import { AdministratorsGroup, Groups } from "./groups";

/** The id under which ACLs name the built-in administrators. Having it makes no user a member. */
const ADMINISTRATORS_GID = 4294966544;

async function create(values: Values) {
  const groups = values.checked("groups").map((who) => Number(who.replace("gid:", "")));
  if (groups.includes(ADMINISTRATORS_GID))
    throw new Error("Create the user first, and then add the user under Built-in administrators.");
  const body = {
    name: values.text("name"),
    full_name: values.optional("full_name"),
    uid: values.optionalNumber("uid"),
    gid: values.optionalNumber("gid"),
    groups,
    password: values.password(),
  };
  await call(api.POST("/v1/users", { body }));
  return `Created user ${body.name}`;
}

const setPassword = (name: string) => async (values: Values) => {
  await call(
    api.PUT("/v1/users/{name}/password", { params: { path: { name } }, body: { password: values.password() } }),
  );
  return `Changed the password of ${name}`;
};

async function change(name: string, body: { full_name?: string; disabled?: boolean }, done: string) {
  await call(api.PUT("/v1/users/{name}", { params: { path: { name } }, body }));
  return `${done} user ${name}`;
}

export function Users() {
  const query = useGet("/v1/users");
  const [users, groups] = [query.data?.users ?? [], useGet("/v1/groups").data?.groups ?? []];
  const groupName = (gid: number) => groups.find((it) => it.gid === gid)?.name ?? gid;
  const add = (
    <Action label="Create user" icon={Plus} submit="Create" run={create}>
      <Input label="Name" name="name" />
      <Input label="Full name" name="full_name" optional />
      <NewPassword />
      <div className="columns">
        <IdInput
          label="User id"
          name="uid"
          optional
          placeholder="Automatic"
          hint="The user owns all files with this id."
        />
        <IdInput label="Group id" name="gid" optional placeholder="Automatic" />
      </div>
      <PrincipalsInput label="Further groups" name="groups" only="gid:" />
    </Action>
  );
  return (
    <Page
      title="Users and groups"
      about="The people who log on over SMB. They cannot log in to this console, but can change their password on its login page."
    >
      <Card title="Users" actions={add}>
        <Loaded query={query}>
          {() => (
            <Table
              rows={users}
              id={(it) => it.name}
              text={(it) => `${it.name} ${it.full_name ?? ""} ${it.uid}`}
              empty={
                <Empty icon={UserRound} title="No users">
                  A client needs a user's name and password to open a share.
                </Empty>
              }
              columns={[
                ["Name", (it) => it.name, "name"],
                ["Full name", (it) => it.full_name ?? NONE],
                [
                  "State",
                  (it) => (it.disabled ? <Badge tone="warning">Disabled</Badge> : <Badge tone="good">Enabled</Badge>),
                ],
                ["User id", (it) => it.uid],
                ["Group", (it) => groupName(it.gid)],
                ["Further groups", (it) => it.groups.map(groupName).join(", ") || NONE, "wide"],
              ]}
              actions={({ name, uid, full_name, disabled }) => (
                <>
                  <Action
                    label={`Edit user ${name}`}
                    basis={[uid, full_name]}
                    icon={Pencil}
                    look="icon"
                    submit="Save"
                    run={(values) => change(name, { full_name: values.text("full_name") }, "Saved")}
                  >
                    <Input label="Full name" name="full_name" optional defaultValue={full_name ?? ""} />
                  </Action>
                  <Action
                    label={`${disabled ? "Enable" : "Disable"} user ${name}`}
                    basis={uid}
                    icon={disabled ? UserRoundCheck : UserRoundX}
                    look="icon"
                    submit={disabled ? "Enable" : "Disable"}
                    run={() => change(name, { disabled: !disabled }, disabled ? "Enabled" : "Disabled")}
                  >
                    <p>
                      {disabled
                        ? "The user can log on and use the S3 keys again."
                        : "The user's sessions end, the S3 keys stop working, and the mount tokens are revoked. The files stay."}
                    </p>
                  </Action>
                  <Action
                    label={`Set the password of ${name}`}
                    basis={uid}
                    icon={KeyRound}
                    look="icon"
                    submit="Save"
                    run={setPassword(name)}
                  >
                    <NewPassword />
                    <p className="muted">The user's sessions end.</p>
                  </Action>
                  <Remove
                    basis={uid}
                    what={`user ${name}`}
                    run={() => call(api.DELETE("/v1/users/{name}", { params: { path: { name } } }))}
                  >
                    <p>The user's sessions end. The files stay, and would belong to a user who is given the same id.</p>
                    <NamedByShares account={name} />
                  </Remove>
                </>
              )}
            />
          )}
        </Loaded>
      </Card>
      <Groups users={users} />
      <AdministratorsGroup />
    </Page>
  );
}
