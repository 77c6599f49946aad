/** The top bar, with the navigation. On a phone, the navigation moves to the bottom of the screen. */

import { Globe, Grid3x3, Keyboard, List, Lock, LogOut, Moon, Network, Route, Search, Sun } from "lucide-react";
import { signOut } from "../api/token.ts";
import type { Cluster } from "../model/cluster.ts";
import { showDialog, toggleTheme, useDisplay } from "../state/display.ts";
import { useLive } from "../state/live.ts";
import { openExplain, useHref, useView, viewsOf } from "../state/route.ts";
import { IconButton } from "../ui/Controls.tsx";
import { HealthDot } from "../ui/Health.tsx";

const TABS = {
  services: { label: "Services", icon: <Globe /> },
  map: { label: "Map", icon: <Network /> },
  list: { label: "List", icon: <List /> },
  addresses: { label: "Addresses", icon: <Grid3x3 /> },
};

function Navigation({ cluster }: { cluster: Cluster }) {
  const current = useView(cluster);
  const href = useHref();
  return (
    <nav className="tabs" aria-label="Views">
      {viewsOf(cluster).map((view) => (
        <a key={view} href={href({ view })} aria-current={view === current ? "page" : undefined}>
          {TABS[view].icon} {TABS[view].label}
        </a>
      ))}
    </nav>
  );
}

function Connection() {
  const isLive = useLive((live) => live.error === null);
  return (
    <span className="connection" role="status">
      <HealthDot health={isLive ? "ok" : "down"} /> <span>{isLive ? "Live" : "Offline"}</span>
    </span>
  );
}

export function Header({ cluster }: { cluster: Cluster | null }) {
  const isDark = useDisplay((display) => display.theme === "dark");
  return (
    <header className="top-bar">
      <h1>
        <img src="favicon.svg" alt="" width={24} height={24} /> Trunkline
      </h1>
      {cluster && <Navigation cluster={cluster} />}
      <div className="top-actions">
        {cluster && (
          <>
            <Connection />
            {cluster.topology.redacted && (
              <button className="button" onClick={() => showDialog("unlock")}>
                <Lock /> <span>Unlock</span>
              </button>
            )}
            <button className="button search-button" aria-keyshortcuts="/" onClick={() => showDialog("search")}>
              <Search /> <span>Search</span> <kbd aria-hidden>/</kbd>
            </button>
            <button className="button primary" aria-keyshortcuts="e" onClick={() => openExplain()}>
              <Route /> <span>Explain</span>
            </button>
            <span className="help-button">
              <IconButton icon={Keyboard} label="Keyboard shortcuts" onClick={() => showDialog("help")} />
            </span>
            {!cluster.topology.redacted && <IconButton icon={LogOut} label="Sign out" onClick={signOut} />}
          </>
        )}
        <IconButton icon={isDark ? Sun : Moon} label={isDark ? "Light theme" : "Dark theme"} onClick={toggleTheme} />
      </div>
    </header>
  );
}
