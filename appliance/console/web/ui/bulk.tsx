// An action on the selected rows of a table.

import { messageOf } from "../api/client";
import { count, plural } from "../text/format";
import { Message, Notice } from "./basics";

/** Runs on one row at a time, and continues after a failure. Returns the text of a toast, or the failures. */
export async function runOnEach<Row>(
  rows: Row[],
  { done, name, run }: { done: string; name: (row: Row) => string; run: (row: Row) => Promise<unknown> },
) {
  const failures: { row: Row; text: string }[] = [];
  for (const row of rows) await run(row).catch((error) => failures.push({ row, text: messageOf(error) }));
  const summary = `${done} ${plural(rows.length - failures.length, "entry", "entries")}`;
  if (failures.length === 0) return summary;
  return (
    <Notice tone="critical">
      {summary}. {count(failures.length)} failed:
      {failures.map(({ row, text }, n) => (
        <p key={n}>
          <strong>{name(row)}</strong>: <Message text={text} />
        </p>
      ))}
    </Notice>
  );
}
