/** A sortable table that renders long lists in pages. */

import { ArrowDown, ArrowUp } from "lucide-react";
import { type ReactNode, useMemo, useState } from "react";
import type { Item } from "../model/cluster";
import { compareNames } from "../model/format";
import { select } from "../state/route";
import { usePaged } from "../ui/Controls";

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
}

function compare(a: string | number | bigint, b: string | number | bigint): number {
  if (typeof a === "string" && typeof b === "string") return compareNames(a, b);
  return a === b ? 0 : a < b === (typeof a === "bigint") ? -1 : 1;
}

export function Table<T>({ label, rows, columns, itemOf, selected }: Props<T>) {
  const [sort, setSort] = useState<{ column: Column<T>; sign: number }>();
  // New traffic samples do not sort the rows again, so they stay under the pointer.
  const sorted = useMemo(() => {
    if (!sort) return rows;
    const keyed = rows.map((row) => ({ row, key: sort.column.order(row) }));
    return keyed.sort((a, b) => sort.sign * compare(a.key, b.key)).map(({ row }) => row);
  }, [rows, sort]);
  const [shown, more] = usePaged(sorted, PAGE_ROWS);

  const heading = (column: Column<T>) => {
    const sign = sort?.column === column ? sort.sign : 0;
    const ascends = sign > 0 !== (rows[0] !== undefined && typeof column.order(rows[0]) === "number");
    const direction = sign === 0 ? undefined : ascends ? "ascending" : "descending";
    return (
      <th key={column.title} scope="col" className={column.className} aria-sort={direction}>
        <button onClick={() => setSort({ column, sign: sign === 1 ? -1 : 1 })}>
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
