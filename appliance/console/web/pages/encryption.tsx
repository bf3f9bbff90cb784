// Compression and encryption on the page of filesystems: their settings, the recovery key and the key servers.

import { Settings2 } from "lucide-react";
import { api, call, useGet, type Reply } from "../api/client";
import { bytes } from "../text/format";
import { Badge, Card, Notice } from "../ui/basics";
import { Copyable } from "../ui/copy";
import { Action } from "../ui/dialog";
import { Check, Input, Select, type Values } from "../ui/form";
import { Loaded } from "../ui/table";
import { AddKeyServer, KeyServers } from "./key-servers";

type Encoding = Reply<"/v1/filesystems">["filesystems"][number]["encoding"];
type Compression = NonNullable<Encoding>["compression"];

const CODECS: [Compression, string][] = [
  ["none", "None"],
  ["lz4", "LZ4: fast"],
  ["zstd", "Zstandard: smaller"],
];

/** What EncodingFields has entered. */
export const encodingOf = (values: Values) => ({
  compression: values.text("compression") as Compression,
  encrypted: values.flag("encrypted") || undefined,
});

export function EncodingFields({ encoding }: { encoding?: Encoding }) {
  const hint = "This cannot be undone. Encryption must be enabled for the cluster first.";
  return (
    <>
      <Select label="Compression" name="compression" options={CODECS} defaultValue={encoding?.compression} />
      {!encoding?.encrypted && <Check name="encrypted" label="Encrypt it" hint={hint} />}
    </>
  );
}

export function EncodingBadges({ encoding: it }: { encoding: Encoding }) {
  if (!it) return null;
  const ratio = it.stored_bytes < it.plain_bytes ? ` ${(it.plain_bytes / it.stored_bytes).toFixed(2)}×` : "";
  return (
    <span className="inline">
      {it.compression !== "none" && <Badge tone="info">{it.compression + ratio}</Badge>}
      {it.encrypted && <Badge tone={it.locked ? "critical" : "info"}>{it.locked ? "Locked" : "Encrypted"}</Badge>}
      {it.converting && <Badge tone="warning">{`${bytes(it.unencrypted_bytes)} to do`}</Badge>}
    </span>
  );
}

export function ChangeEncoding({ name, encoding }: { name: string; encoding: Encoding }) {
  async function run(values: Values) {
    await call(api.PUT("/v1/filesystems/{name}/encoding", { params: { path: { name } }, body: encodingOf(values) }));
    return `Changed how ${name} is stored`;
  }
  return (
    <Action
      label={`Compression and encryption of ${name}`}
      basis={[encoding?.compression, encoding?.encrypted]}
      icon={Settings2}
      look="icon"
      submit="Save"
      run={run}
    >
      <EncodingFields encoding={encoding} />
    </Action>
  );
}

function RecoveryKey({ id, secret }: { id: string; secret: string }) {
  return (
    <>
      <Copyable label={`Recovery key ${id}`} text={secret} />
      <Notice tone="warning">Keep it away from the drives. Without it or the key file, nothing can be read.</Notice>
    </>
  );
}

const enable = async () => <RecoveryKey {...await call(api.POST("/v1/encryption/enable"))} />;
const show = async () => <RecoveryKey {...await call(api.POST("/v1/encryption/recovery-key"))} />;

const begin = async () => <RecoveryKey {...await call(api.POST("/v1/encryption/rotation"))} />;

async function finish(values: Values) {
  await call(api.POST("/v1/encryption/rotation/finish", { body: { id: values.text("id") } }));
  return "The old recovery key no longer works";
}

/** Two steps, so that the old recovery key works until the new one has been saved. */
function Rotation({ isBegun }: { isBegun: boolean }) {
  return (
    <>
      <Action
        label={isBegun ? "Show the new recovery key" : "Rotate the recovery key"}
        look="small"
        submit="Continue"
        run={begin}
      >
        <p>Save the new recovery key with its id, and then finish the rotation. Until then keep the old key too.</p>
      </Action>
      {isBegun && (
        <Action label="Finish the rotation" look="small" submit="Finish" run={finish}>
          <Input label="Id of the new recovery key" name="id" hint="Afterwards only that key works." />
        </Action>
      )}
    </>
  );
}

export function Keys() {
  const query = useGet("/v1/encryption");
  return (
    <Card title="Encryption at rest">
      <Loaded query={query}>
        {({ enabled, key_file, key_file_shares_disk, key_servers, recovery_key_ids }) => (
          <div className="stack">
            {enabled && key_file_shares_disk && (
              <Notice tone="warning">The key file {key_file} is on the same disk as a drive.</Notice>
            )}
            <span className="inline">
              {enabled ? (
                <Action label="Show the recovery key" look="small" submit="Show" run={show}>
                  <p>With this key and the drives, anybody can read all that the key file protects.</p>
                </Action>
              ) : (
                <Action label="Enable encryption" look="small" submit="Enable" run={enable}>
                  <p>This creates a key file and encrypts all metadata. It cannot be undone.</p>
                </Action>
              )}
              {enabled && <Rotation isBegun={recovery_key_ids.length > 1} />}
              {enabled && <AddKeyServer />}
            </span>
            {key_servers.length > 0 && <KeyServers servers={key_servers} />}
          </div>
        )}
      </Loaded>
    </Card>
  );
}
