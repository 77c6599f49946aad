/** A sortable table that renders long lists in pages. */

import { ArrowDown, ArrowUp } from "lucide-react";
import { type ReactNode, useMemo } from "react";
import type { Item } from "../model/cluster.ts";
import { compareNames } from "../model/format.ts";
import { navigate, select, useRoute } from "../state/route.ts";
import { usePaged } from "../ui/Controls.tsx";

const PAGE_ROWS = 100;

export interface Column<T> {
  title: string;
  cell: (row: T) => ReactNode;
  /** Returns the value to sort by. Numbers sort with the largest first, and everything else in ascending order. */
  order: (row: T) => string | number | bigint;
  /** `numeric` aligns to the right, and `optional` hides the column on narrow screens. */
  className?: string;
}

interface Props<T> {
  label: string;
  rows: T[];
  columns: Column<T>[];
  itemOf: (row: T) => Item | undefined;
  selected: Item | undefined;
  /** The part of the route that keeps the sort order. */
  sortKey?: "sort" | "order";
}

function compare(a: string | number | bigint, b: string | number | bigint): number {
  if (typeof a === "string" && typeof b === "string") return compareNames(a, b);
  return a === b ? 0 : a < b === (typeof a === "bigint") ? -1 : 1;
}

/** Returns the name of a column in the URL. */
const keyOf = ({ title }: { title: string }) => title.toLowerCase().replaceAll(" ", "-");

export function Table<T>({ label, rows, columns, itemOf, selected, sortKey = "sort" }: Props<T>) {
  const sort = useRoute((route) => route[sortKey]);
  const signOf = (column: Column<T>) => (sort === keyOf(column) ? 1 : sort === `-${keyOf(column)}` ? -1 : 0);
  // New traffic samples do not sort the rows again, so they stay under the pointer.
  const sorted = useMemo(() => {
    const column = columns.find(signOf);
    if (!column) return rows;
    const sign = signOf(column);
    const keyed = rows.map((row) => ({ row, key: column.order(row) }));
    return keyed.sort((a, b) => sign * compare(a.key, b.key)).map(({ row }) => row);
  }, [rows, columns, sort]);
  const [shown, more] = usePaged(sorted, PAGE_ROWS);

  const heading = (column: Column<T>) => {
    const sign = signOf(column);
    const ascends = sign > 0 !== (rows[0] !== undefined && typeof column.order(rows[0]) === "number");
    const direction = sign === 0 ? undefined : ascends ? "ascending" : "descending";
    return (
      <th key={column.title} scope="col" className={column.className} aria-sort={direction}>
        <button onClick={() => navigate({ [sortKey]: (sign === 1 ? "-" : "") + keyOf(column) })}>
          {column.title} {direction && (ascends ? <ArrowUp /> : <ArrowDown />)}
        </button>
      </th>
    );
  };
  return (
    <>
      <table className="table" aria-label={label}>
        <thead>
          <tr>{columns.map(heading)}</tr>
        </thead>
        <tbody>
          {shown.map((row, index) => {
            const item = itemOf(row);
            return (
              <tr
                key={item === row ? item?.id : index}
                className={item && (item === selected ? "selectable selected" : "selectable")}
                onClick={({ target }) => item && !(target as Element).closest("a") && select(item)}
              >
                {columns.map(({ title, cell, className }) => (
                  <td key={title} className={className}>
                    {cell(row)}
                  </td>
                ))}
              </tr>
            );
          })}
        </tbody>
      </table>
      {more}
    </>
  );
}
