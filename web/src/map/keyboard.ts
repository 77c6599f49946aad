/** Makes the map a single tab stop, in which the arrow keys move between the elements marked with `data-stop`. */

const DIRECTIONS: Record<string, { x: number; y: number }> = {
  ArrowLeft: { x: -1, y: 0 },
  ArrowRight: { x: 1, y: 0 },
  ArrowUp: { x: 0, y: -1 },
  ArrowDown: { x: 0, y: 1 },
};

/** How much more a sideways offset counts than the distance ahead, so that the focus stays in its row or column. */
const SIDEWAYS_WEIGHT = 4;

/** Returns the element that an arrow key moves to, or undefined for other keys and at the edge of the map. */
export function nextStop(map: HTMLElement, key: string): HTMLElement | undefined {
  const direction = DIRECTIONS[key];
  if (!direction) return undefined;
  const stops = [...map.querySelectorAll<HTMLElement>("[data-stop]")];
  const current = stops.find((stop) => stop === document.activeElement);
  if (!current) return stops.find((stop) => stop.matches("[aria-current=true]")) ?? stops[0];
  const origin = current.getBoundingClientRect();
  let best: { stop: HTMLElement; cost: number } | undefined;
  for (const stop of stops) {
    const box = stop.getBoundingClientRect();
    const [dx, dy] = [box.left - origin.left, (box.top + box.bottom - origin.top - origin.bottom) / 2];
    const ahead = dx * direction.x + dy * direction.y;
    const cost = ahead + SIDEWAYS_WEIGHT * Math.abs(dx * direction.y + dy * direction.x);
    const isAhead = ahead > (direction.x === 0 ? 1 : origin.width / 2);
    if (isAhead && (!best || cost < best.cost)) best = { stop, cost };
  }
  return best?.stop;
}
