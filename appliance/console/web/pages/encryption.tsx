// Compression and encryption on the page of filesystems: their settings, the recovery key and the key servers.

import { Settings2 } from "lucide-react";
import { api, call, useGet, type Reply } from "../api/client";
import { bytes } from "../text/format";
import { Badge, Card, Notice } from "../ui/basics";
import { Copyable } from "../ui/copy";
import { Action } from "../ui/dialog";
import { Check, Select, type Values } from "../ui/form";
import { Loaded, Table } from "../ui/table";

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
    <Action label={`Compression and encryption of ${name}`} icon={Settings2} look="icon" submit="Save" run={run}>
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

export function Keys() {
  const query = useGet("/v1/encryption");
  return (
    <Card title="Encryption at rest">
      <Loaded query={query}>
        {({ enabled, key_file, key_file_shares_disk, key_servers }) => (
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
            </span>
            {key_servers.length > 0 && (
              <Table
                rows={key_servers}
                id={(it) => it.name}
                columns={[
                  ["Key server", (it) => it.name, "name"],
                  ["Address", (it) => it.address],
                  ["Filesystems", (it) => it.filesystems, "number"],
                  ["State", (it) => it.problem ?? "OK"],
                ]}
              />
            )}
          </div>
        )}
      </Loaded>
    </Card>
  );
}
