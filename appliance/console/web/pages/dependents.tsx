// Warnings of the settings that depend on a directory or an account.

import { useGet } from "../api/client";
import { Notice } from "../ui/basics";
import { rootOf, type Share } from "./share-access";

const NAMES_MAX = 10;

export const listed = (names: string[]) =>
  names.slice(0, NAMES_MAX).join(", ") + (names.length > NAMES_MAX ? ` and ${names.length - NAMES_MAX} more` : "");

/** The shares, exports and buckets at or below any of `paths`. */
export function ServedFrom({ paths }: { paths: string[] }) {
  const shares = useGet("/v1/shares").data?.shares ?? [];
  const exported = useGet("/v1/exports").data?.exports ?? [];
  const buckets = useGet("/v1/buckets").data?.buckets ?? [];
  const isInside = (root: string) => paths.some((path) => `${root}/`.replace(/\/+/g, "/").startsWith(`${path}/`));
  const names = [
    ...shares.filter((it) => isInside(rootOf(it))).map((it) => `share ${it.name}`),
    ...exported.filter((it) => isInside(it.filesystem)).map((it) => `export ${it.path}`),
    ...buckets.filter((it) => !it.snapshot && isInside(`${it.filesystem}/${it.path}`)).map((it) => `bucket ${it.name}`),
  ];
  return (
    names.length > 0 && (
      <Notice tone="warning">
        These depend on {paths.length > 1 ? "the directories" : "this directory"}, and stop working: {listed(names)}.
      </Notice>
    )
  );
}

const accountsOf = (share: Share) => [
  ...(share.users ?? []),
  ...(share.read_list ?? []),
  ...(share.write_list ?? []),
  ...[...(share.groups ?? []), share.force_group ?? ""].map((it) => `@${it}`),
];

/** The shares whose options name `account`, which is `USER` or `@GROUP`. */
export function NamedByShares({ account }: { account: string }) {
  const names = (useGet("/v1/shares").data?.shares ?? [])
    .filter((share) => accountsOf(share).some((it) => it.toLowerCase() === account.toLowerCase()))
    .map((it) => it.name);
  return (
    names.length > 0 && (
      <Notice tone="warning">These shares name the account: {listed(names)}. Check who can use them afterwards.</Notice>
    )
  );
}
