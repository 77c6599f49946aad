/** The grid of an address map. It is a single tab stop, in which the arrow keys move between cells. */

import { type CSSProperties, type KeyboardEvent, useState } from "react";
import { type Block, type Cell, formatAddress, formatBlock } from "../model/addresses";
import type { Item } from "../model/cluster";
import { plural } from "../model/format";
import { useDisplay } from "../state/display";
import { select } from "../state/route";
import { classes } from "../ui/classes";

interface Props {
  cells: Cell[];
  /** Whether a DHCP server assigns the addresses, in which case other devices may use those that look free. */
  isLeased: boolean;
  selected: Item | undefined;
  onZoom: (block: Block) => void;
}

/** A grid with up to this many blocks has room for their prefixes. */
const MAX_ROOMY_CELLS = 16;

const LEGEND = {
  "endpoint-cell": "Container",
  "block-cell": "Has containers",
  host: "Host",
  gateway: "Gateway",
  reserved: "Reserved",
  "outside-pool": "Outside the pool",
};

const isSingle = ({ block }: Cell) => block.length === block.bits;

const containersIn = (cell: Cell) => cell.assignments.filter((entry) => entry.purpose === "endpoint").length;

/** Returns the byte that tells a cell from its neighbors. */
function cellLabel({ block }: Cell): string {
  const byte = (block.value >> BigInt(block.bits - block.length)) & 0xffn;
  return block.bits === 32 ? byte.toString() : byte.toString(16).padStart(2, "0");
}

function describeCell(cell: Cell, isLeased: boolean): [string, string] {
  const { block, assignments, inPool } = cell;
  if (!isSingle(cell)) return [formatBlock(block), plural(containersIn(cell), "container")];
  const free = isLeased ? "Not used by Trunkline" : inPool ? "Free" : "Outside the pool";
  return [formatAddress(block), assignments.map((entry) => entry.label).join(", ") || free];
}

function cellClass(cell: Cell): string {
  const endpoint = cell.assignments.find((entry) => entry.purpose === "endpoint");
  if (endpoint) return isSingle(cell) ? `endpoint-cell is-${endpoint.item?.health}` : "block-cell";
  const purpose = isSingle(cell) && cell.assignments[0]?.purpose;
  return purpose || (cell.inPool ? "free" : "outside-pool");
}

export function AddressGrid({ cells, isLeased, selected, onZoom }: Props) {
  const isRoomy = cells.length <= MAX_ROOMY_CELLS && !cells.some(isSingle);
  const columns = useDisplay((display) => (isRoomy ? 4 : 32) / (display.isPhone ? 2 : 1));
  const [focused, setFocused] = useState(0);
  const [pointed, setPointed] = useState<number>();
  const busiest = Math.max(1, ...cells.map(containersIn));
  const described = cells[pointed ?? -1];
  const [subject, usage] = described ? describeCell(described, isLeased) : [];

  const onKeyDown = (event: KeyboardEvent<HTMLElement>) => {
    const moves = { ArrowLeft: -1, ArrowRight: 1, ArrowUp: -columns, ArrowDown: columns };
    const offset = moves[event.key as keyof typeof moves];
    if (offset === undefined || event.altKey) return;
    event.preventDefault();
    event.currentTarget.querySelectorAll("button")[focused + offset]?.focus();
  };
  const activate = (cell: Cell) => {
    const item = cell.assignments.find((entry) => entry.item)?.item;
    if (!isSingle(cell)) onZoom(cell.block);
    else if (item) select(item);
  };

  return (
    <>
      <div
        className={classes("address-grid", isRoomy && "roomy")}
        role="group"
        aria-label="Addresses. Use the arrow keys to move."
        style={{ "--columns": columns } as CSSProperties}
        onKeyDown={onKeyDown}
        onPointerLeave={() => setPointed(undefined)}
      >
        {cells.map((cell, index) => (
          <button
            key={index}
            className={classes("cell", cellClass(cell))}
            style={{ "--density": containersIn(cell) / busiest } as CSSProperties}
            tabIndex={index === Math.min(focused, cells.length - 1) ? 0 : -1}
            aria-label={describeCell(cell, isLeased).join(": ")}
            aria-current={!!selected && cell.assignments.some((entry) => entry.item === selected)}
            onPointerEnter={() => setPointed(index)}
            onFocus={() => [setFocused, setPointed].forEach((set) => set(index))}
            onClick={() => activate(cell)}
          >
            {isRoomy ? describeCell(cell, isLeased).map((line) => <span key={line}>{line}</span>) : cellLabel(cell)}
          </button>
        ))}
      </div>
      <div className="grid-footer" aria-hidden>
        <span className="grid-readout">
          <code>{subject}</code> {usage}
        </span>
        <span className="grid-legend">
          {Object.entries({ ...LEGEND, free: isLeased ? "Not used by Trunkline" : "Free" })
            .filter(([name]) => cells.some((cell) => cellClass(cell).startsWith(name)))
            .map(([name, label]) => (
              <span key={name}>
                <i className={`cell ${name}`} /> {label}
              </span>
            ))}
        </span>
      </div>
    </>
  );
}
