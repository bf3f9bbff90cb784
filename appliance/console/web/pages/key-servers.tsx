// Key servers on the page of filesystems: adding one, rotating its master key, and removing it.

import { RotateCw } from "lucide-react";
import { useState } from "react";
import { api, call, type Reply } from "../api/client";
import { Action, Remove } from "../ui/dialog";
import { Input, Select, type Values } from "../ui/form";
import { Table } from "../ui/table";

type Server = Reply<"/v1/encryption">["key_servers"][number];
type Kind = Server["kind"];

const KINDS: [Kind, string][] = [
  ["vault", "HashiCorp Vault"],
  ["kmip", "KMIP"],
];

function ServerFields() {
  const [kind, setKind] = useState<Kind>("vault");
  const isVault = kind === "vault";
  return (
    <>
      <div className="columns">
        <Input label="Name" name="name" hint="A key server of this name is replaced." />
        <Select
          label="Protocol"
          name="kind"
          options={KINDS}
          value={kind}
          onChange={(event) => setKind(event.target.value as Kind)}
        />
      </div>
      <Input label="Address" name="address" placeholder={isVault ? "https://HOST:8200" : "HOST:5696"} />
      <Input label={isVault ? "Transit key" : "Key identifier"} name="key_name" optional={!isVault} />
      <Input label="The server's authority (PEM)" name="ca_certificate" type="file" optional={isVault} />
      {isVault && <Input label="Path of the transit engine" name="mount" optional placeholder="transit" />}
      {isVault && <Input label="Token" name="token" type="password" />}
      {!isVault && <Input label="Client certificate (PEM)" name="client_certificate" type="file" />}
      {!isVault && <Input label="Its private key (PEM)" name="private_key" type="file" />}
      <Input label="Default for tenant" name="default_for" optional hint="No other tenant may use it then." />
    </>
  );
}

async function add(values: Values) {
  const pem = async (name: string) => (values.flag(name) && (await values.file(name).text())) || undefined;
  const body = {
    name: values.text("name"),
    kind: values.text("kind") as Kind,
    address: values.text("address"),
    key_name: values.optional("key_name"),
    ca_certificate: await pem("ca_certificate"),
    default_for: values.optional("default_for") ?? "",
    mount: values.optional("mount"),
    token: values.optional("token"),
    client_certificate: await pem("client_certificate"),
    private_key: await pem("private_key"),
  };
  await call(api.PUT("/v1/key-servers", { body }));
  return `Saved key server ${body.name}`;
}

export function AddKeyServer() {
  return (
    <Action label="Add a key server" look="small" submit="Test and add" run={add}>
      <ServerFields />
    </Action>
  );
}

function ServerActions({ name }: Server) {
  const params = { path: { name } };
  async function rotate() {
    await call(api.POST("/v1/key-servers/{name}/rotate", { params }));
    return `Key server ${name} has a new master key`;
  }
  return (
    <>
      <Action label={`Rotate the master key of ${name}`} icon={RotateCw} look="icon" submit="Rotate" run={rotate}>
        <p>The keys of its filesystems are wrapped again. No data are rewritten.</p>
      </Action>
      <Remove
        verb="Remove"
        what={`key server ${name}`}
        run={() => call(api.DELETE("/v1/key-servers/{name}", { params }))}
      >
        <p>Plexus forgets its credentials. This is refused while it wraps the key of a filesystem.</p>
      </Remove>
    </>
  );
}

export function KeyServers({ servers }: { servers: Server[] }) {
  return (
    <Table
      rows={servers}
      id={(it) => it.name}
      columns={[
        ["Key server", (it) => it.name, "name"],
        ["Address", (it) => it.address],
        ["Filesystems", (it) => it.filesystems, "number"],
        ["State", (it) => it.problem ?? "OK"],
      ]}
      actions={(it) => <ServerActions {...it} />}
    />
  );
}
