// Local users, who log on over SMB.

import { KeyRound, Plus, UserRound } from "lucide-react";
import { api, call, useGet } from "../api/client";
import { NONE } from "../text/format";
import { Card, Empty, Page } from "../ui/basics";
import { Action, Remove } from "../ui/dialog";
import { IdInput, Input, NewPassword, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";
import { AdministratorsGroup, Groups } from "./groups";

async function create(values: Values) {
  const groups = values.list("groups").map(Number);
  const body = {
    name: values.text("name"),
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

export function Users() {
  const query = useGet("/v1/users");
  const [users, groups] = [query.data?.users ?? [], useGet("/v1/groups").data?.groups ?? []];
  const groupName = (gid: number) => groups.find((it) => it.gid === gid)?.name ?? gid;
  const add = (
    <Action label="Create user" icon={Plus} submit="Create" run={create}>
      <Input label="Name" name="name" />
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
      <Input label="Further group ids" name="groups" optional pattern="[\d, ]*" hint="Separated by commas." />
    </Action>
  );
  return (
    <Page title="Users and groups" about="The people who log on over SMB. They cannot log in to this console.">
      <Card title="Users" actions={add}>
        <Loaded query={query}>
          {() => (
            <Table
              rows={users}
              id={(it) => it.name}
              text={(it) => `${it.name} ${it.uid}`}
              empty={
                <Empty icon={UserRound} title="No users">
                  A client needs a user's name and password to open a share.
                </Empty>
              }
              columns={[
                ["Name", (it) => it.name, "name"],
                ["User id", (it) => it.uid],
                ["Group", (it) => groupName(it.gid)],
                ["Further groups", (it) => it.groups.map(groupName).join(", ") || NONE, "wide"],
              ]}
              actions={({ name, uid }) => (
                <>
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
