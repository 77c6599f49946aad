import type { NetworkItem } from "../model/cluster.ts";
import type { Group } from "../model/groups.ts";

/** The number of `color-N` classes in `styles/theme.css`. */
const NETWORK_COLORS = 6;

/** Joins the class names that apply. */
export const classes = (...names: (string | false | null | undefined)[]) => names.filter(Boolean).join(" ");

/** Returns the class that sets `--network` to the network's color. */
export const networkColor = (network: NetworkItem) => `color-${network.index % NETWORK_COLORS}`;

/** Returns the color class of a LAN, which is that of its first network. Other groups have no color. */
export const groupColor = ({ kind, networks: [first] }: Group) => kind === "lan" && first && networkColor(first);
