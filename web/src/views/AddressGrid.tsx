/** The grid of an address map. It is a single tab stop, in which the arrow keys move between cells. */

import { type CSSProperties, type KeyboardEvent, useState } from "react";
import { type Block, type Cell, formatAddress, formatBlock } from "../model/addresses.ts";
import { type Item, countContainers } from "../model/cluster.ts";
import { plural } from "../model/format.ts";
import { useDisplay } from "../state/display.ts";
import { select } from "../state/route.ts";
import { classes } from "../ui/classes.ts";

interface Props {
  cells: Cell[];
  /** What to call an address in the pool that nothing is known to use. */
  free: string;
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
  remembered: "Remembered",
  "outside-pool": "Outside the pool",
};

const isSingle = ({ block }: Cell) => block.length === block.bits;

const containersIn = ({ assignments }: Cell) =>
  countContainers(assignments.flatMap(({ item }) => (item?.kind === "endpoint" ? item : [])));

/** Returns the byte that tells a cell from its neighbors. */
function cellLabel({ block }: Cell): string {
  const byte = (block.value >> BigInt(block.bits - block.length)) & 0xffn;
  return block.bits === 32 ? byte.toString() : byte.toString(16).padStart(2, "0");
}

function describeCell(cell: Cell, free: string): [string, string] {
  const { block, assignments, inPool } = cell;
  if (!isSingle(cell)) return [formatBlock(block), plural(containersIn(cell), "container")];
  const unused = inPool ? free : LEGEND["outside-pool"];
  return [formatAddress(block), assignments.map((entry) => entry.label).join(", ") || unused];
}

function cellClass(cell: Cell): string {
  const endpoint = cell.assignments.find((entry) => entry.purpose === "endpoint");
  if (endpoint) return isSingle(cell) ? `endpoint-cell is-${endpoint.item?.health}` : "block-cell";
  const purposes = isSingle(cell) ? cell.assignments.map(({ purpose }) => purpose) : [];
  const unused = classes(cell.inPool ? "free" : "outside-pool", purposes.length > 0 && "remembered");
  return purposes.find((purpose) => purpose !== "remembered") ?? unused;
}

export function AddressGrid({ cells, free, selected, onZoom }: Props) {
  const isRoomy = cells.length <= MAX_ROOMY_CELLS && !cells.some(isSingle);
  const columns = useDisplay((display) => (isRoomy ? 4 : 32) / (display.isPhone ? 2 : 1));
  const [focused, setFocused] = useState(0);
  const [pointed, setPointed] = useState<number>();
  const busiest = Math.max(1, ...cells.map(containersIn));
  const described = cells[pointed ?? -1];
  const [subject, usage] = described ? describeCell(described, free) : [];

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
            aria-label={describeCell(cell, free).join(": ")}
            aria-current={!!selected && cell.assignments.some((entry) => entry.item === selected)}
            onPointerEnter={() => setPointed(index)}
            onFocus={() => [setFocused, setPointed].forEach((set) => set(index))}
            onClick={() => activate(cell)}
          >
            {isRoomy ? describeCell(cell, free).map((line) => <span key={line}>{line}</span>) : cellLabel(cell)}
          </button>
        ))}
      </div>
      <div className="grid-footer" aria-hidden>
        <span className="grid-readout">
          <code>{subject}</code> {usage}
        </span>
        <span className="grid-legend">
          {Object.entries({ ...LEGEND, free })
            .filter(([name]) => cells.some((cell) => cellClass(cell).split(" ").includes(name)))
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
