// Numbers and times as people read them.

const UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];
export const NONE = "–";

const rounded = (value: number) =>
  value.toLocaleString("en", { maximumFractionDigits: value < 10 ? 2 : value < 100 ? 1 : 0 });

export function bytes(value: number | null | undefined) {
  if (value == null) return NONE;
  const power = Math.min(Math.floor(Math.log2(Math.max(value, 1)) / 10), UNITS.length - 1);
  return `${rounded(power === 0 ? Math.round(value) : value / 1024 ** power)} ${UNITS[power]}`;
}

export const count = (value: number | null | undefined) => (value == null ? NONE : rounded(value));

export const plural = (n: number, noun: string, nouns = `${noun}s`) => `${count(n)} ${n === 1 ? noun : nouns}`;

export function duration(seconds: number) {
  if (seconds < 60) return plural(Math.max(0, Math.round(seconds)), "second");
  if (seconds < 3600) return plural(Math.floor(seconds / 60), "minute");
  if (seconds < 172800) return plural(Math.floor(seconds / 3600), "hour");
  return plural(Math.floor(seconds / 86400), "day");
}

export const ago = (time: number) => `${duration(Date.now() / 1000 - time)} ago`;

export function dateTime(time: number | null | undefined, timeStyle: "short" | "medium" = "short") {
  const date = new Date((time ?? NaN) * 1000);
  return isNaN(date.getTime()) ? NONE : date.toLocaleString(undefined, { dateStyle: "medium", timeStyle });
}

/** `drive_down` becomes `Drive down`. */
export const sentence = (word: string) => word.charAt(0).toUpperCase() + word.slice(1).replaceAll("_", " ");

/** The API writes a byte that is not UTF-8 as NUL and two hex digits. */
export const fileName = (name: string) => name.replace(/\0../g, "\ufffd");

/** 0o750 becomes `rwxr-x---`. */
export function modeText(mode: number) {
  const letters = [..."rwxrwxrwx"].map((letter, n) => (mode & (0o400 >> n) ? letter : "-"));
  for (const [bit, at, letter] of [
    [0o4000, 2, "s"],
    [0o2000, 5, "s"],
    [0o1000, 8, "t"],
  ] as const) {
    if (mode & bit) letters[at] = letters[at] === "x" ? letter : letter.toUpperCase();
  }
  return letters.join("");
}
