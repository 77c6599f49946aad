/** Formats numbers, times and messages for display. */

const RATE_UNITS = ["bit/s", "kbit/s", "Mbit/s", "Gbit/s", "Tbit/s"];

/** Formats a rate in bytes per second as bits per second, such as `1.2 Mbit/s`. */
export function bitRate(bytesPerSecond: number): string {
  let value = bytesPerSecond * 8;
  let unit = 0;
  for (; value >= 999.5 && unit < RATE_UNITS.length - 1; unit++) value /= 1000;
  return `${value.toFixed(value < 9.95 && unit > 0 ? 1 : 0)} ${RATE_UNITS[unit]}`;
}

const integers = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });

/** Formats a count. The size of an IPv6 subnet becomes a power of two. */
export function count(value: number): string {
  if (value < 2 ** 32) return integers.format(value);
  return `2${String(Math.round(Math.log2(value))).replace(/\d/g, (digit) => "⁰¹²³⁴⁵⁶⁷⁸⁹".charAt(Number(digit)))}`;
}

export const plural = (value: number, noun: string) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

const times = new Intl.DateTimeFormat(undefined, { timeStyle: "medium", hourCycle: "h23" });
const dates = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
const days = new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric" });

export const clockTime = (unixMs: number) => times.format(unixMs);
export const dateTime = (unixMs: number) => dates.format(unixMs);

/** Formats a time within the last 24 hours as a clock time, and an older one as a date. */
export const recentTime = (unixMs: number) => (Date.now() - unixMs < 86_400_000 ? times : days).format(unixMs);

export const withoutPrefixLength = (cidr: string) => cidr.replace(/\/\d+$/, "");

const ACRONYMS = new Set(["dns", "vlan", "fdb", "nat", "mtu"]);

/** Returns the title of an explain step, such as `Route` or `MTU`. */
export const stepTitle = (kind: string) =>
  ACRONYMS.has(kind) ? kind.toUpperCase() : kind.charAt(0).toUpperCase() + kind.slice(1);

/** Orders names so that `host2` comes before `host10`. */
export const compareNames = new Intl.Collator("en", { numeric: true }).compare;
