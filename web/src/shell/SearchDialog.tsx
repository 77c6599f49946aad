/** Search across all objects, as a combobox in a dialog. */

import { Search } from "lucide-react";
import { type KeyboardEvent, useEffect, useMemo, useState } from "react";
import { blockAround, contains, formatBlock, parseAddress, parseBlock } from "../model/addresses.ts";
import type { Cluster, Item } from "../model/cluster.ts";
import { plural, withoutPrefixLength } from "../model/format.ts";
import { healthLabel } from "../model/health.ts";
import { search } from "../model/search.ts";
import { type Route, navigate, selecting, useRoute } from "../state/route.ts";
import { Dialog, closeDialog } from "../ui/Controls.tsx";
import { HealthBadge } from "../ui/Health.tsx";
import { ItemIcon, KIND_LABELS, describeItem } from "../ui/Item.tsx";

const MAX_RESULTS = 40;

/** Selects `item`. The address map moves to its network, and to the address in `query` if there is one. */
function choose(item: Item, query: string) {
  closeDialog();
  const isAddressMap = useRoute.getState().view === "addresses";
  const subnet = isAddressMap ? subnetOf(item, query) : undefined;
  navigate({ ...selecting(item), ...subnet });
}

function subnetOf(item: Item, query: string): Pick<Route, "subnet" | "block"> | undefined {
  if (item.kind === "host") return undefined;
  const network = item.kind === "endpoint" ? item.network : item;
  const wanted = [withoutPrefixLength(query.trim()), ...(item.kind === "endpoint" ? item.addresses : [])];
  for (const address of wanted.flatMap((text) => parseAddress(text) ?? [])) {
    for (const { prefix } of network.data.subnets) {
      const whole = parseBlock(prefix);
      if (!whole || !contains(whole, address)) continue;
      const block = blockAround(address, Math.max(whole.length, address.bits - 8));
      return { subnet: `${network.slug}/${prefix}`, block: formatBlock(block) };
    }
  }
  const [first] = network.data.subnets;
  return first && { subnet: `${network.slug}/${first.prefix}`, block: null };
}

export function SearchDialog({ cluster }: { cluster: Cluster }) {
  const [query, setQuery] = useState("");
  const [position, setPosition] = useState(0);
  const matches = useMemo(() => search([...cluster.byId.values()], query), [cluster, query]);
  const results = matches.slice(0, MAX_RESULTS);
  const active = Math.min(position, results.length - 1);
  useEffect(() => {
    document.getElementById(`result-${active}`)?.scrollIntoView({ block: "nearest" });
  }, [active]);

  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key === "ArrowDown") setPosition((active + 1) % results.length || 0);
    else if (event.key === "ArrowUp") setPosition((active + results.length - 1) % results.length || 0);
    else if (event.key === "Enter" && results[active]) choose(results[active], query);
    else return;
    event.preventDefault();
  };

  return (
    <Dialog label="Search" className="search-dialog">
      <div className="search-input">
        <Search />
        <input
          role="combobox"
          aria-label="Search"
          aria-expanded
          aria-controls="results"
          aria-activedescendant={active >= 0 ? `result-${active}` : undefined}
          placeholder="Name, IP address, MAC address, network or host"
          autoCapitalize="none"
          spellCheck={false}
          value={query}
          onKeyDown={onKeyDown}
          onChange={(event) => {
            setQuery(event.target.value);
            setPosition(0);
          }}
        />
      </div>
      <ul id="results" role="listbox" aria-label="Results" tabIndex={-1}>
        {results.map((item, index) => (
          <li
            key={item.id}
            id={`result-${index}`}
            role="option"
            aria-selected={index === active}
            onPointerMove={() => setPosition(index)}
            onClick={() => choose(item, query)}
          >
            <ItemIcon item={item} />
            <span className="result-name">{item.name}</span>
            <span className="result-detail">{describeItem(item)}</span>
            {item.health !== "ok" && <HealthBadge health={item.health} label={healthLabel(item)} />}
            <span className="result-kind">{KIND_LABELS[item.kind]}</span>
          </li>
        ))}
      </ul>
      <footer>
        <span role="status">{plural(matches.length, "result")}</span>
        <span className="key-hints" aria-hidden>
          <kbd>↑</kbd> <kbd>↓</kbd> Move <kbd>Enter</kbd> Open <kbd>Esc</kbd> Close
        </span>
      </footer>
    </Dialog>
  );
}
