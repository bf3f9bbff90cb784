// S3 buckets and access keys.

import { Archive, KeyRound, Plus } from "lucide-react";
import { api, call, useGet } from "../api/client";
import { quote, s3Url, useEndpoint } from "../text/commands";
import { NONE } from "../text/format";
import { Card, Empty, Page } from "../ui/basics";
import { Copyable, Reachability, ShownOnce } from "../ui/copy";
import { Action, Remove } from "../ui/dialog";
import { FilesystemSelect, Input, Select, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";
import { S3Roles } from "./s3-roles";
import { Location } from "./shares";

function OwnerSelect() {
  const accounts = [...new Set(useGet("/v1/s3/keys").data?.keys.map((key) => key.name))];
  const hint = accounts.length > 0 ? "Its file user needs access to the directory." : "Create an access key first.";
  return <Select label="Owner" name="owner" required hint={hint} options={accounts.map((name) => [name, name])} />;
}

function BucketList() {
  const [query, endpoint] = [useGet("/v1/buckets"), useEndpoint("s3")];
  async function publish({ text, optional }: Values) {
    // The route also changes a bucket, which this must not do.
    if (query.data?.buckets.some((it) => it.name === text("name")))
      throw new Error(`The bucket ${text("name")} exists already.`);
    await call(
      api.PUT("/v1/buckets", {
        body: {
          name: text("name"),
          filesystem: text("filesystem"),
          path: text("path"),
          owner: text("owner"),
          snapshot: optional("snapshot"),
        },
      }),
    );
    return `Published bucket ${text("name")}`;
  }
  const add = (
    <Action label="Publish a directory" basis={null} icon={Plus} submit="Publish" run={publish}>
      <Input label="Bucket name" name="name" hint="3 to 63 lower-case letters, digits, “-” and “.”." />
      <div className="columns">
        <FilesystemSelect />
        <Input label="Directory" name="path" defaultValue="/" hint="It must exist." />
      </div>
      <Input label="Snapshot" name="snapshot" optional hint="Serves the directory as it was then, read-only." />
      <OwnerSelect />
    </Action>
  );
  return (
    <Card title="Buckets" actions={add}>
      <Loaded query={query}>
        {({ buckets }) => (
          <Table
            rows={buckets}
            id={(it) => it.name}
            text={(it) => `${it.name} ${it.owner ?? ""}`}
            empty={
              <Empty icon={Archive} title="No buckets">
                Publish an existing directory, or create a bucket with an S3 client.
              </Empty>
            }
            columns={[
              ["Name", (it) => it.name, "name"],
              [
                "Directory",
                (it) => <Location {...it} filesystem={it.filesystem + (it.snapshot ? `@${it.snapshot}` : "")} />,
              ],
              ["Owner", (it) => it.owner ?? "The directory is gone"],
              [
                "Client command",
                (it) =>
                  endpoint && (
                    <Copyable text={`aws --endpoint-url ${quote(s3Url(endpoint))} s3 ls ${quote(`s3://${it.name}`)}`} />
                  ),
                "wide",
              ],
            ]}
            actions={({ name, published }) =>
              published && (
                <Remove
                  verb="Remove"
                  what={`bucket ${name}`}
                  run={() => call(api.DELETE("/v1/buckets/{name}", { params: { path: { name } } }))}
                >
                  <p>S3 clients no longer reach the directory. The files stay.</p>
                </Remove>
              )
            }
          />
        )}
      </Loaded>
    </Card>
  );
}

function Keys() {
  const [query, endpoint] = [useGet("/v1/s3/keys"), useEndpoint("s3")];
  async function create(values: Values) {
    const body = { name: values.text("name"), user: values.optional("user"), email: values.optional("email") };
    const { access_key, secret_key } = await call(api.POST("/v1/s3/keys", { body }));
    const variables = `export AWS_ACCESS_KEY_ID=${quote(access_key)}\nexport AWS_SECRET_ACCESS_KEY=${quote(secret_key ?? "")}`;
    return (
      <>
        <Copyable label="Access key" text={access_key} />
        <Copyable label="Secret key" text={secret_key ?? ""} />
        <ShownOnce />
        {endpoint && (
          <Copyable label="Client commands" text={`${variables}\naws --endpoint-url ${quote(s3Url(endpoint))} s3 ls`} />
        )}
      </>
    );
  }
  const add = (
    <Action label="Create key" icon={Plus} submit="Create" run={create}>
      <Input
        label="Account"
        name="name"
        hint="A new name creates an account. An account owns buckets and can have several keys."
      />
      <Input
        label="File user"
        name="user"
        optional
        placeholder="nobody"
        hint="The system user, by name or id, as which the account uses files."
      />
      <Input label="Mail address" name="email" type="email" optional hint="Grants can name the account by it." />
    </Action>
  );
  return (
    <Card title="Access keys" actions={add}>
      <Loaded query={query}>
        {({ keys }) => (
          <Table
            rows={keys}
            id={(it) => it.access_key}
            text={(it) => `${it.name} ${it.access_key}`}
            empty={
              <Empty icon={KeyRound} title="No access keys">
                An S3 client signs its requests with an access key.
              </Empty>
            }
            columns={[
              ["Account", (it) => it.name, "name"],
              ["Access key", (it) => <Copyable text={it.access_key} />],
              ["File user", (it) => it.user],
              ["Mail address", (it) => it.email ?? NONE],
            ]}
            actions={({ access_key }) => (
              <Remove
                what={`key ${access_key}`}
                run={() => call(api.DELETE("/v1/s3/keys/{access_key}", { params: { path: { access_key } } }))}
              >
                <p>Clients that use this key are refused from now on. The account's buckets stay.</p>
              </Remove>
            )}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function Buckets() {
  const endpoint = useEndpoint("s3");
  return (
    <Page
      title="S3 buckets"
      about="A bucket is a directory and an object is a file, so other protocols see the same data."
      actions={endpoint && <Copyable text={s3Url(endpoint)} />}
    >
      <Reachability protocol="S3" endpoint={endpoint} />
      <BucketList />
      <Keys />
      <S3Roles />
    </Page>
  );
}
