// A table with its loading, empty and error states. Its rows can be sorted, filtered and selected.

import type { UseQueryResult } from "@tanstack/react-query";
import { ArrowDown, ArrowUp, CloudOff } from "lucide-react";
import { useLayoutEffect, useRef, useState, type ReactNode } from "react";
import { order } from "../text/order";
import { Button, Empty, Notice } from "./basics";
import "../style/table.css";

export type Query<T> = Pick<UseQueryResult<T>, "data" | "error"> & { refetch: () => Promise<unknown> };

/** Renders `children` once the query has data. Older data stay on the screen below a later error. */
export function Loaded<T>({ query, children }: { query: Query<T>; children: (data: T) => ReactNode }) {
  const { data, error } = query;
  if (data !== undefined) {
    return (
      <>
        {error && <Notice tone="warning">This may be out of date: {error.message}</Notice>}
        {children(data)}
      </>
    );
  }
  if (!error) return <div className="loading" role="status" aria-label="Loading" />;
  return (
    <Empty icon={CloudOff} title="This could not be loaded">
      <p role="alert">{error.message}</p>
      <Button label="Try again" onClick={() => void query.refetch()} />
    </Empty>
  );
}

export type Column<Row> = [heading: string, cell: (row: Row) => ReactNode, style?: "number" | "wide" | "name"];

interface Props<Row> {
  rows: Row[];
  id: (row: Row, index: number) => string | number;
  columns: Column<Row>[];
  actions?: (row: Row) => ReactNode;
  empty?: ReactNode;
  /** The text of a row that the filter searches. Long tables then have a filter. */
  text?: (row: Row) => string;
  /** The order of the rows has a meaning, as in an ACL, so they cannot be sorted. */
  ordered?: boolean;
  /** Gives each row a checkbox. `name` labels it, and `actions` are the buttons for the selected rows. */
  selection?: { name: (row: Row) => string; actions: (rows: Row[]) => ReactNode };
}

type Key = string | number;

const FILTER_FROM_ROWS = 12;

/** Sorts rows by the text of one column as it is on the screen, since a cell may be any component. */
function useSorting(keys: Key[]) {
  const body = useRef<HTMLTableSectionElement>(null);
  const [by, setBy] = useState<{ column: number; descending: boolean }>();
  const [sorted, setSorted] = useState("[]");
  const listed = JSON.stringify(keys.map(String));
  useLayoutEffect(() => {
    const element = body.current;
    if (!element || !by) return;
    const sort = () => {
      const cells = element.querySelectorAll<HTMLElement>(`:scope > tr > [data-column="${by.column}"]`);
      const texts = new Map([...cells].map((cell) => [cell.parentElement?.dataset.key, cell.innerText.trim()]));
      const all = JSON.parse(listed) as string[];
      const indexes = order(
        all.map((key) => texts.get(key) ?? ""),
        by.descending,
      );
      setSorted(JSON.stringify(indexes.map((index) => all[index])));
    };
    sort();
    // Cells change with each poll, and when a name has been looked up.
    const observer = new MutationObserver(sort);
    observer.observe(element, { subtree: true, childList: true, characterData: true });
    return () => observer.disconnect();
  }, [by, listed]);
  const ranks = new Map((by ? (JSON.parse(sorted) as string[]) : []).map((key, rank) => [key, rank]));
  /** Ascending, then descending, then as given. */
  const toggle = (column: number) =>
    setBy(
      by?.column !== column ? { column, descending: false } : by.descending ? undefined : { column, descending: true },
    );
  return { body, by, toggle, rank: (key: Key) => ranks.get(String(key)) ?? ranks.size };
}

export function Table<Row>({ rows, id, columns, actions, empty, text, ordered, selection }: Props<Row>) {
  const [filter, setFilter] = useState("");
  const [checked, setChecked] = useState<ReadonlySet<Key>>(new Set());
  const matching = rows
    .map((row, index) => ({ row, key: id(row, index) }))
    .filter(({ row }) => !text || text(row).toLowerCase().includes(filter.toLowerCase()));
  const { body, by, toggle, rank } = useSorting(matching.map((it) => it.key));
  const shown = matching.sort((a, b) => rank(a.key) - rank(b.key));
  // An action never includes a row that the filter hides.
  const selected = shown.filter((it) => checked.has(it.key));
  // A row that leaves the table is deselected, or a new file with a deleted file's name would appear selected.
  if (selected.length < checked.size) setChecked(new Set(selected.map((it) => it.key)));
  if (rows.length === 0) return empty;
  function select(key: Key, isChecked: boolean) {
    const others = selected.map((it) => it.key).filter((other) => other !== key);
    setChecked(new Set(isChecked ? [...others, key] : others));
  }
  return (
    <>
      {text && (rows.length >= FILTER_FROM_ROWS || filter) && (
        <div className="filter">
          <input
            type="search"
            aria-label="Filter"
            placeholder="Filter"
            value={filter}
            onChange={(event) => setFilter(event.target.value)}
          />
          <span className="muted">
            {shown.length} of {rows.length}
          </span>
        </div>
      )}
      {selection && selected.length > 0 && (
        <div className="filter">
          <span className="muted">{selected.length} selected</span>
          {selection.actions(selected.map((it) => it.row))}
        </div>
      )}
      <div className="scroll">
        <table className="rows">
          <thead>
            <tr>
              {selection && (
                <th className="select">
                  <input
                    type="checkbox"
                    aria-label="Select all"
                    checked={selected.length > 0 && selected.length === shown.length}
                    onChange={(event) => setChecked(new Set(event.target.checked ? shown.map((it) => it.key) : []))}
                  />
                </th>
              )}
              {columns.map(([heading, , style], column) => {
                const sort = by?.column !== column ? undefined : by.descending ? "descending" : "ascending";
                return (
                  <th key={heading} scope="col" className={style} aria-sort={sort}>
                    {ordered || !heading || rows.length < 2 ? (
                      heading
                    ) : (
                      <button type="button" onClick={() => toggle(column)}>
                        <span className="spoken">Sort by </span>
                        <span>{heading}</span>
                        {sort && (sort === "ascending" ? <ArrowUp aria-hidden /> : <ArrowDown aria-hidden />)}
                      </button>
                    )}
                  </th>
                );
              })}
              {actions && <th aria-label="Actions" />}
            </tr>
          </thead>
          <tbody ref={body}>
            {shown.map(({ row, key }) => (
              <tr key={key} data-key={key}>
                {selection && (
                  <td className="select">
                    <input
                      type="checkbox"
                      aria-label={`Select ${selection.name(row)}`}
                      checked={checked.has(key)}
                      onChange={(event) => select(key, event.target.checked)}
                    />
                  </td>
                )}
                {columns.map(([heading, cell, style], column) => (
                  <td key={heading} className={style} data-column={column} data-label={heading || undefined}>
                    {cell(row)}
                  </td>
                ))}
                {actions && (
                  <td>
                    <div className="actions">{actions(row)}</div>
                  </td>
                )}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </>
  );
}
