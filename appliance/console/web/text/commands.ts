// The command lines that clients need.

import { useGet, useOwnTenant, useStatus } from "../api/client";

/** One word for a POSIX shell. */
export const quote = (word: string) => (/^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);

export interface Endpoint {
  /** An IPv6 address has its brackets. */
  host: string;
  port: number;
  /** Whether only programs on the server can connect. */
  loopback: boolean;
}

export const bracketed = (ip: string) => (ip.includes(":") ? `[${ip}]` : ip);

/** Where clients reach a protocol; `null` if the server does not serve it, `undefined` while that is unknown. */
export function useEndpoint(protocol: "nfs" | "smb" | "s3"): Endpoint | null | undefined {
  const status = useStatus().data;
  const addresses = useGet("/v1/addresses", { seconds: 30, enabled: status?.cluster != null }).data?.addresses;
  const tenant = useOwnTenant();
  if (tenant) {
    // S3 finds the tenant by its key, at any address.
    const ip = tenant.addresses[0] ?? (protocol === "s3" ? location.hostname.replace(/^\[|\]$/g, "") : undefined);
    const port = tenant[`${protocol}_port`];
    return ip && port ? { host: bracketed(ip), port, loopback: false } : null;
  }
  const listen = status?.[protocol];
  if (!listen) return status && null;
  const colon = listen.lastIndexOf(":");
  const [ip, port] = [listen.slice(0, colon), Number(listen.slice(colon + 1))];
  const floating = addresses?.find((it) => it.state === "serving" && !it.tenant)?.address.split("/")[0];
  const host = floating ? bracketed(floating) : ip === "0.0.0.0" || ip === "[::]" ? location.hostname : ip;
  return { host, port, loopback: !floating && (ip.startsWith("127.") || ip === "[::1]") };
}

export function nfsMount({ host, port }: Endpoint, path: string) {
  return `mount -t nfs4 -o vers=4.2${port === 2049 ? "" : `,port=${port}`} ${quote(`${host}:${path}`)} /mnt`;
}

export function smbClient({ host, port }: Endpoint, share: string, user = "USER") {
  return `smbclient ${quote(`//${host}/${share}`)}${port === 445 ? "" : ` -p ${port}`} -U ${quote(user)}`;
}

export function smbCommands(endpoint: Endpoint, share: string, user = "USER"): [string, string][] {
  const { host, port } = endpoint;
  const standard = port === 445;
  const options = quote(`username=${user}${standard ? "" : `,port=${port}`}`);
  // A UNC path cannot name a port.
  const windows: [string, string][] = standard ? [["Windows", `\\\\${host}\\${share}`]] : [];
  return [
    ...windows,
    ["macOS", `smb://${host}${standard ? "" : `:${port}`}/${encodeURIComponent(share)}`],
    ["Linux", `mount -t cifs ${quote(`//${host}/${share}`)} /mnt -o ${options}`],
    ["smbclient", smbClient(endpoint, share, user)],
  ];
}

export const s3Url = ({ host, port }: Endpoint) => `http://${host}:${port}`;
