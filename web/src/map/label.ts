/** Finds a place for the label of a point on an `explain` path. */

import type { Box, Point } from "./layout.ts";

/** The size of the longest label. A shorter one is aligned within it. */
const LABEL = { width: 164, height: 24 };
/** The distance from a label's end to the line that leads to it. */
const INSET = 10;
const CLEARANCE = 2;
const ALIGNMENTS = { center: LABEL.width / 2, start: INSET, end: LABEL.width - INSET };

export interface Label extends Box {
  align: keyof typeof ALIGNMENTS;
  /** The point in the label at which the line from the marker ends. */
  anchor: Point;
}

export const overlap = (a: Box, b: Box, gap = 0) =>
  a.x < b.x + b.width + gap && b.x < a.x + a.width + gap && a.y < b.y + b.height + gap && b.y < a.y + a.height + gap;

/** Returns the closest place above or below `point` that covers none of `obstacles`. */
export function placeLabel(point: Point, obstacles: Box[]): Label {
  // The search ends, at the latest, beyond the edge of the map.
  for (let distance = 0; ; distance += 2) {
    for (const y of [point.y + distance, point.y - distance]) {
      for (const x of [point.x, point.x + 2 * INSET]) {
        for (const align of ["center", "start", "end"] as const) {
          const label = { ...LABEL, x: x - ALIGNMENTS[align], y: y - LABEL.height / 2, align, anchor: { x, y } };
          if (!obstacles.some((obstacle) => overlap(label, obstacle, CLEARANCE))) return label;
        }
      }
    }
  }
}
