/** The side panel, which is a bottom sheet on a phone. */

import { ChevronUp, SearchX } from "lucide-react";
import { useState } from "react";
import type { Cluster, Item } from "../model/cluster.ts";
import { type Route, useRoute } from "../state/route.ts";
import { HealthIcon } from "../ui/Health.tsx";
import { KIND_LABELS } from "../ui/Item.tsx";
import { classes } from "../ui/classes.ts";
import { Details } from "./Details.tsx";
import { ExplainPanel } from "./ExplainPanel.tsx";
import { Overview, useVerdict } from "./Overview.tsx";
import { PanelHeader } from "./Sections.tsx";

interface Props {
  cluster: Cluster;
  selected: Item | undefined;
}

function Content({ cluster, selected, panel }: Props & { panel: Route["panel"] }) {
  if (!panel) return <Overview cluster={cluster} />;
  if (panel.kind === "explain") return <ExplainPanel cluster={cluster} question={panel} />;
  if (selected) return <Details cluster={cluster} item={selected} />;
  return (
    <>
      <PanelHeader icon={<SearchX />} title={panel.slug} subtitle={`${KIND_LABELS[panel.kind]} not found`} />
      <p className="section muted">It was removed or renamed. If it returns, it will appear here.</p>
    </>
  );
}

export const focusPanel = () => document.querySelector<HTMLElement>(".panel-content")?.focus();

export function Panel(props: Props) {
  const panel = useRoute((route) => route.panel);
  const [isExpanded, setExpanded] = useState(false);
  const { health, title } = useVerdict(props.cluster);
  return (
    <aside className={classes("panel", (panel || isExpanded) && "open")} aria-label="Details">
      {!panel && (
        <button className="sheet-handle" aria-expanded={isExpanded} onClick={() => setExpanded(!isExpanded)}>
          <HealthIcon health={health} /> {title} <ChevronUp className="sheet-arrow" />
        </button>
      )}
      <div key={props.selected?.id ?? panel?.kind} className="panel-content" tabIndex={-1}>
        <Content {...props} panel={panel} />
      </div>
      <p className="visually-hidden" role="status">
        {props.selected && `Selected ${props.selected.name}`}
      </p>
    </aside>
  );
}
