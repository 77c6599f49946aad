/** Keeps the view and the selection in the URL's fragment, as in `#/map?host=edge1`, so that each has a link. */

import { create } from "zustand";
import { offerToken } from "../api/token.ts";
import type { Cluster, Item } from "../model/cluster.ts";
import { narrowScreen } from "./display.ts";
import { useLive } from "./live.ts";

const VIEWS = ["services", "map", "list", "addresses"] as const;
const KINDS = ["host", "network", "endpoint"] as const;
export const TABLES = ["containers", "hosts", "networks"] as const;

type View = (typeof VIEWS)[number];

/** What the form of `explain` asks. */
export interface Question {
  from: string;
  to: string;
  dns: boolean;
  ipv6: boolean;
}

export const isSameQuestion = (a: Question, b: Question) =>
  a.from === b.from && a.to === b.to && a.dns === b.dns && a.ipv6 === b.ipv6;

/** The URL also keeps the settings of the views that are not shown, so that the user finds them as they left them. */
export interface Route {
  /** Null until the user has chosen one. See `useView`. */
  view: View | null;
  /** The content of the side panel. Null shows the overview. */
  panel: { kind: Item["kind"]; slug: string } | ({ kind: "explain" } & Question) | null;
  /** The table that the list shows. */
  table: (typeof TABLES)[number];
  /** The column to sort by, such as `ip-address`. A leading `-` reverses the order. */
  sort: string | null;
  /** The same for the table of the address map. */
  order: string | null;
  /** The filter of the list. */
  filter: string;
  /** The filter of the services. */
  service: string;
  /** The subnet that the address map shows, as `NETWORK/PREFIX`. */
  subnet: string | null;
  /** The part of that subnet that the address map has zoomed in on. */
  block: string | null;
}

function parse(fragment: string): Route {
  const [, path, query] = fragment.match(/^#\/(\w*)\??(.*)$/) ?? [];
  const params = new URLSearchParams(query);
  const kind = KINDS.find((candidate) => params.has(candidate));
  const [from, to] = [params.get("from") ?? "", params.get("to") ?? ""];
  const explain = { kind: "explain", from, to, dns: params.has("dns"), ipv6: params.has("ipv6") } as const;
  return {
    view: VIEWS.find((view) => view === path) ?? null,
    panel: kind ? { kind, slug: params.get(kind) ?? "" } : params.has("from") ? explain : null,
    table: TABLES.find((table) => table === params.get("table")) ?? "containers",
    sort: params.get("sort"),
    order: params.get("order"),
    filter: params.get("filter") ?? "",
    service: params.get("service") ?? "",
    subnet: params.get("subnet"),
    block: params.get("block"),
  };
}

function format({ view, panel, table, ...settings }: Route): string {
  const params = new URLSearchParams();
  if (table !== "containers") params.set("table", table);
  for (const [name, value] of Object.entries(settings)) if (value) params.set(name, value);
  if (panel?.kind === "explain") {
    params.set("from", panel.from);
    params.set("to", panel.to);
    for (const option of ["dns", "ipv6"] as const) if (panel[option]) params.set(option, "1");
  } else if (panel) {
    params.set(panel.kind, panel.slug);
  }
  const query = params.toString().replaceAll("%2F", "/").replaceAll("%3A", ":");
  return `#/${view ?? ""}${query && "?"}${query}`;
}

export const useRoute = create<Route>(() => parse(location.hash));

export const viewsOf = ({ topology }: Cluster) =>
  VIEWS.filter((view) => view !== "services" || topology.services.length > 0);

/** Returns the view to show. The page starts with the services, or with the map if there are none. */
export function useView(cluster: Cluster): View {
  const chosen = useRoute((route) => route.view);
  const views = viewsOf(cluster);
  if (chosen && views.includes(chosen)) return chosen;
  if (views.includes("services")) return "services";
  return narrowScreen.matches ? "list" : "map";
}

/** Returns a function that gives the link to the current route with some changes. */
export function useHref(): (change: Partial<Route>) => string {
  const route = useRoute();
  return (change) => format({ ...route, ...change });
}

/** Changes the route. With `replace`, Back skips the previous one. */
export function navigate(change: Partial<Route>, { replace = false } = {}) {
  useRoute.setState(change);
  const fragment = format(useRoute.getState());
  if (fragment !== location.hash) history[replace ? "replaceState" : "pushState"](null, "", fragment);
}

export const selecting = (item: Item): Partial<Route> => ({ panel: { kind: item.kind, slug: item.slug } });

export const select = (item: Item) => navigate(selecting(item));

/** Opens the panel beside the map, on which it draws the path. A single host keeps showing its services instead. */
export function openExplain(from = "", to = "", options = { dns: false, ipv6: false }) {
  const topology = useLive.getState().cluster?.topology;
  const isServer = !!topology && !topology.clustered && topology.services.length > 0;
  const showsServices = isServer && (useRoute.getState().view ?? "services") === "services";
  navigate({ view: showsServices ? "services" : "map", panel: { kind: "explain", from, to, ...options } });
}

/** Follows the URL. A token in it is tried and removed from the address bar, and then `onToken` is called. */
export function startRouting(onToken: () => void) {
  const follow = () => {
    if (location.hash.startsWith("#token=")) {
      offerToken(location.hash);
      history.replaceState(null, "", format(useRoute.getState()));
      onToken();
    }
    useRoute.setState(parse(location.hash));
  };
  window.addEventListener("hashchange", follow);
  follow();
}
