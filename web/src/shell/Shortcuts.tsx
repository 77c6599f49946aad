/** The keyboard shortcuts that work anywhere on the page, and the dialog that lists them. */

import { X } from "lucide-react";
import { useEffect } from "react";
import { explainName, findItem } from "../model/cluster.ts";
import { focusPanel } from "../panel/Panel.tsx";
import { showDialog, toggleTheme } from "../state/display.ts";
import { useLive } from "../state/live.ts";
import { navigate, openExplain, useRoute } from "../state/route.ts";
import { Dialog, IconButton, closeDialog } from "../ui/Controls.tsx";

function explainSelection() {
  const { panel } = useRoute.getState();
  if (panel?.kind === "explain") return;
  const { cluster } = useLive.getState();
  const item = cluster && panel && panel.kind !== "network" ? findItem(cluster, panel.kind, panel.slug) : undefined;
  openExplain(cluster && item ? explainName(cluster, item) : "");
}

const SHORTCUTS = [
  { key: "/", label: "Search", run: () => showDialog("search") },
  { key: "e", label: "Explain a path from the selection", run: explainSelection },
  { key: "s", label: "Show the services", run: () => navigate({ view: "services" }) },
  { key: "m", label: "Show the map", run: () => navigate({ view: "map" }) },
  { key: "l", label: "Show the list", run: () => navigate({ view: "list" }) },
  { key: "a", label: "Show the address map", run: () => navigate({ view: "addresses" }) },
  { key: "d", label: "Move to the details", run: focusPanel },
  { key: "t", label: "Switch the theme", run: toggleTheme },
  { key: "Escape", label: "Close the panel", run: () => navigate({ panel: null }) },
  { key: "?", label: "Show these shortcuts", run: () => showDialog("help") },
];

/** The keys that `MapView` handles. */
const MAP_KEYS = { "Arrow keys": "Move", Enter: "Select, fold or unfold", "+ −": "Zoom", "0": "Fit to screen" };

function onKeyDown(event: KeyboardEvent) {
  if (event.altKey || document.querySelector("dialog[open]")) return;
  const hasModifier = event.ctrlKey || event.metaKey;
  const isTyping = event.target instanceof HTMLInputElement;
  // Escape also dismisses a field's suggestions, so it must not discard the form.
  if (isTyping && event.key === "Escape") return event.target.blur();
  const key = hasModifier ? event.key === "k" && "/" : !isTyping && event.key;
  const shortcut = SHORTCUTS.find((candidate) => candidate.key === key);
  if (!shortcut) return;
  event.preventDefault();
  shortcut.run();
}

export function useShortcuts() {
  useEffect(() => {
    document.addEventListener("keydown", onKeyDown);
    return () => document.removeEventListener("keydown", onKeyDown);
  }, []);
}

function Keys({ entries }: { entries: string[][] }) {
  return (
    <dl>
      {entries.map(([key, label]) => (
        <div key={key}>
          <dt>{label}</dt>
          <dd>
            <kbd>{key}</kbd>
          </dd>
        </div>
      ))}
    </dl>
  );
}

export function HelpDialog() {
  return (
    <Dialog label="Keyboard shortcuts" className="help-dialog">
      <div>
        <h2>
          Keyboard shortcuts <IconButton icon={X} label="Close" onClick={closeDialog} />
        </h2>
        <Keys entries={SHORTCUTS.map(({ key, label }) => [key, label])} />
        <h3>On the map</h3>
        <Keys entries={Object.entries(MAP_KEYS)} />
        <a href="licenses.txt" target="_blank">
          Open-source licenses
        </a>
      </div>
    </Dialog>
  );
}
