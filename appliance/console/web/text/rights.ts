// The words for access masks and inheritance flags.

export const [READ, MODIFY, FULL] = [0x1200a9, 0x1301bf, 0x1f01ff];
export const WRITE_ACL = 0x40000;
export const SYNCHRONIZE = 0x100000;
export const [BOTH_INHERIT, ONE_LEVEL, INHERITED] = [0x3, 0x4, 0x10];

export const LEVELS: [number, string][] = [
  [FULL, "Full control"],
  [MODIFY, "Modify"],
  [READ, "Read"],
  [MODIFY & ~READ, "Write and delete"],
];

export const RIGHTS: [bit: number, key: string, ofFile: string, ofDirectory?: string][] = [
  [0x1, "read", "Read", "List and read"],
  [0x2, "write", "Write", "Create and write files"],
  [0x4, "append", "Append", "Create directories, append"],
  [0x20, "execute", "Execute", "Enter and execute"],
  [0x10000, "delete", "Delete"],
  [0x40, "delete-child", "Delete any contents"],
  [0x80, "read-attributes", "Read attributes"],
  [0x100, "write-attributes", "Write attributes"],
  [0x8, "read-xattrs", "Read extended attributes"],
  [0x10, "write-xattrs", "Write extended attributes"],
  [0x20000, "read-acl", "Read permissions"],
  [0x40000, "write-acl", "Change permissions"],
  [0x80000, "write-owner", "Take ownership"],
];

export const rightName = ([, , ofFile, ofDirectory]: (typeof RIGHTS)[number], directory: boolean) =>
  (directory && ofDirectory) || ofFile;

export const rightNames = (mask: number, directory: boolean) =>
  RIGHTS.filter(([bit]) => mask & bit)
    .map((it) => rightName(it, directory))
    .join("; ");

const SUMMARY: [number, string][] = [
  [0x1, "read"],
  [0x6, "write"],
  [0x10040, "delete"],
  [0xc0000, "edit ACL"],
];

/** The name of a level, or else the most important rights. */
export function summary(mask: number) {
  const level = LEVELS.find(([bits]) => (bits | SYNCHRONIZE) === (mask | SYNCHRONIZE));
  if (level) return level[1];
  const text = SUMMARY.flatMap(([bits, word]) => (mask & bits ? [word] : [])).join(", ");
  if (text) return text.charAt(0).toUpperCase() + text.slice(1);
  return mask & 0x20 ? "Enter or execute" : mask ? "Attributes only" : "No access";
}

export const SCOPES: [number, string][] = [
  [0x3, "Here and everything below"],
  [0x0, "This directory only"],
  [0x2, "Here and subdirectories"],
  [0x1, "Here and files"],
  [0xb, "Everything below only"],
  [0xa, "Subdirectories only"],
  [0x9, "Files only"],
];

export const scopeOf = (flags: number) => flags & ~(ONE_LEVEL | INHERITED);

export const scopeName = (flags: number) =>
  (SCOPES.find(([bits]) => bits === scopeOf(flags))?.[1] ?? "Nothing") + (flags & ONE_LEVEL ? ", one level" : "");
