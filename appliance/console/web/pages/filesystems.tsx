// Filesystems: create, delete, and what serves each.

import { FolderOpen, Plus } from "lucide-react";
import { api, call, useGet, useIsAdmin, useStatus, useTenant } from "../api/client";
import { link } from "../route";
import { quote } from "../text/commands";
import { bytes, count, plural } from "../text/format";
import { Badge, Card, LinkButton, Notice, Page } from "../ui/basics";
import { Copyable } from "../ui/copy";
import { Action, Remove } from "../ui/dialog";
import { Check, Input, Select, TypeToConfirm, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";
import { ChangeEncoding, EncodingBadges, EncodingFields, encodingOf, Keys } from "./encryption";

export const FILESYSTEM_NAME = { pattern: "[A-Za-z0-9._\\-]{1,64}", hint: "Letters, digits, “-”, “_” and “.”." };

function OwnerSelect() {
  const users = useGet("/v1/users").data?.users ?? [];
  const options = users.map(({ name, uid, gid }): [string, string] => [`${uid}:${gid}`, name]);
  const hint = "Only the owner can write to the new filesystem, until you change its permissions under Files.";
  return <Select label="Owner" name="owner" hint={hint} options={[["", "The system"], ...options]} />;
}

async function create(values: Values) {
  const name = values.text("name");
  await call(api.POST("/v1/filesystems", { body: { name, ...encodingOf(values) } }));
  if (values.text("owner")) {
    const [uid, gid] = values.text("owner").split(":").map(Number);
    await call(api.PUT("/v1/files/permissions", { params: { query: { path: name, uid, gid } } }));
  }
  return `Created filesystem ${name}`;
}

function ServedAs({ name }: { name: string }) {
  const shares = useGet("/v1/shares").data?.shares.filter((it) => it.filesystem === name) ?? [];
  const exports = useGet("/v1/exports").data?.exports.filter((it) => it.filesystem === name) ?? [];
  return (
    <span className="inline">
      {shares.length > 0 && (
        <a href={link("shares")}>
          <Badge tone="info">{plural(shares.length, "share")}</Badge>
        </a>
      )}
      {exports.length > 0 && (
        <a href={link("exports")}>
          <Badge tone="info">{plural(exports.length, "export")}</Badge>
        </a>
      )}
      {shares.length + exports.length === 0 && <span className="muted">Not shared</span>}
    </span>
  );
}

export function Filesystems() {
  const [query, isAdmin, removing] = [useGet("/v1/filesystems"), useIsAdmin(), useStatus().data?.removing ?? []];
  const tenant = useTenant();
  const stored = (name: string) => (tenant ? `${tenant}:${name}` : name);
  const add = (
    <Action label="Create filesystem" icon={Plus} look="primary" submit="Create" run={create}>
      <Input label="Name" name="name" {...FILESYSTEM_NAME} />
      <OwnerSelect />
      <EncodingFields />
    </Action>
  );
  const remove = (name: string) => (values: Values) =>
    call(
      api.DELETE("/v1/filesystems/{name}", {
        params: { path: { name }, query: { force: values.flag("force"), retained: false } },
      }),
    );
  return (
    <Page title="Filesystems" about="Separate directory trees that share the space of all drives." actions={add}>
      {removing.map((removal) => (
        <Notice key={removal.id}>
          Deleting {removal.name}: {bytes(removal.left)} left to free.
        </Notice>
      ))}
      <Card>
        <Loaded query={query}>
          {({ filesystems }) => (
            <Table
              rows={filesystems}
              id={(it) => it.id}
              text={(it) => it.name}
              columns={[
                ["Name", (it) => it.name, "name"],
                ["Used", (it) => bytes(it.used), "number"],
                ["Files and directories", (it) => count(it.inodes), "number"],
                ["Clone of", ({ origin }) => origin && `${origin.filesystem}@${origin.snapshot ?? "(deleted)"}`],
                ["Stored", (it) => <EncodingBadges encoding={it.encoding} />],
                ["Served as", (it) => <ServedAs name={it.name} />],
                [
                  "Mount on the server",
                  (it) => <Copyable text={`plexus mount ${quote(stored(it.name))} /mnt`} />,
                  "wide",
                ],
              ]}
              actions={({ name, encoding }) => (
                <>
                  {isAdmin && (
                    <LinkButton label="Browse" icon={FolderOpen} look="small" href={link("files", { path: name })} />
                  )}
                  <ChangeEncoding name={name} encoding={encoding} />
                  {name === "default" ? (
                    <span className="no-button" />
                  ) : (
                    <Remove what={`filesystem ${name}`} run={remove(name)}>
                      <Notice tone="warning">All files in {name} are deleted for good.</Notice>
                      <Check
                        name="force"
                        label="Also if it is shared, exported or in use"
                        hint="Its shares and exports are removed and its clients disconnected."
                      />
                      <TypeToConfirm word={name} />
                    </Remove>
                  )}
                </>
              )}
            />
          )}
        </Loaded>
      </Card>
      {!tenant && <Keys />}
    </Page>
  );
}
