// A table with its loading, empty and error states.

import type { UseQueryResult } from "@tanstack/react-query";
import { CloudOff } from "lucide-react";
import { useState, type ReactNode } from "react";
import { Button, Empty, Notice } from "./basics";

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
}

const FILTER_FROM_ROWS = 12;

export function Table<Row>({ rows, id, columns, actions, empty, text }: Props<Row>) {
  const [filter, setFilter] = useState("");
  if (rows.length === 0) return empty;
  const shown = text ? rows.filter((row) => text(row).toLowerCase().includes(filter.toLowerCase())) : rows;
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
      <div className="scroll">
        <table>
          <thead>
            <tr>
              {columns.map(([heading, , style]) => (
                <th key={heading} scope="col" className={style}>
                  {heading}
                </th>
              ))}
              {actions && <th aria-label="Actions" />}
            </tr>
          </thead>
          <tbody>
            {shown.map((row, index) => (
              <tr key={id(row, index)}>
                {columns.map(([heading, cell, style]) => (
                  <td key={heading} className={style}>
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
