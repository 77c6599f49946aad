/** The frame of the page: chooses between the views and the full-page states. */

import { useEffect } from "react";
import { MapView } from "../map/MapView.tsx";
import { type Cluster, findItem } from "../model/cluster.ts";
import { Panel, focusPanel } from "../panel/Panel.tsx";
import { showDialog, useDisplay } from "../state/display.ts";
import { useLive } from "../state/live.ts";
import { useRoute, useView } from "../state/route.ts";
import { Dialog } from "../ui/Controls.tsx";
import { classes } from "../ui/classes.ts";
import { AddressView } from "../views/AddressView.tsx";
import { ListView } from "../views/ListView.tsx";
import { ServicesView } from "../views/ServicesView.tsx";
import { Header } from "./Header.tsx";
import { Notices } from "./Notices.tsx";
import { Loading, NoNetworks, Offline, Unlock } from "./Screens.tsx";
import { SearchDialog } from "./SearchDialog.tsx";
import { HelpDialog, useShortcuts } from "./Shortcuts.tsx";

const VIEW_COMPONENTS = { services: ServicesView, map: MapView, list: ListView, addresses: AddressView };

function Workspace({ cluster }: { cluster: Cluster }) {
  const panel = useRoute((route) => route.panel);
  const view = useView(cluster);
  const dialog = useDisplay((display) => display.dialog);
  const isStale = useLive((live) => live.error !== null);
  const selected = panel && panel.kind !== "explain" ? findItem(cluster, panel.kind, panel.slug) : undefined;
  const View = cluster.networks.length === 0 && cluster.hosts.length <= 1 ? NoNetworks : VIEW_COMPONENTS[view];
  useShortcuts();
  useEffect(() => {
    document.title = selected ? `${selected.name} · Trunkline` : "Trunkline";
  }, [selected?.name]);
  useEffect(() => {
    if (dialog === "unlock" && !cluster.topology.redacted) showDialog(null);
  }, [dialog, cluster.topology.redacted]);
  return (
    <div className={classes("workspace", isStale && "stale")}>
      <main className={`view-${view}`}>
        <button className="button skip-link" onClick={focusPanel}>
          Skip to the details
        </button>
        <Notices cluster={cluster} />
        <View cluster={cluster} selected={selected} />
      </main>
      <Panel cluster={cluster} selected={selected} />
      {dialog === "search" && <SearchDialog cluster={cluster} />}
      {dialog === "help" && <HelpDialog />}
      {dialog === "unlock" && cluster.topology.redacted && (
        <Dialog label="Unlock" className="unlock-dialog">
          <Unlock />
        </Dialog>
      )}
    </div>
  );
}

export function App() {
  const cluster = useLive((live) => live.cluster);
  const error = useLive((live) => (live.cluster ? null : live.error));
  const screen = !error ? <Loading /> : error.status === 401 ? <Unlock /> : <Offline error={error} />;
  return (
    <div className="app">
      <Header cluster={cluster} />
      {cluster ? <Workspace cluster={cluster} /> : <main className="screen">{screen}</main>}
    </div>
  );
}
