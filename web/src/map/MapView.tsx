/** The map: combines the layout, the selection and the `explain` path into a React Flow canvas. */

import {
  Background,
  MiniMap,
  type Node,
  ReactFlow,
  ReactFlowProvider,
  useOptionsStore,
  useViewportStore,
} from "@xyflow/react";
import { type KeyboardEvent, useEffect, useMemo, useRef } from "react";
import type { Report } from "../api/explain.ts";
import type { Cluster, Item } from "../model/cluster.ts";
import type { Group } from "../model/groups.ts";
import { useDisplay } from "../state/display.ts";
import { useCurrentExplain } from "../state/explain.ts";
import { navigate, useRoute } from "../state/route.ts";
import { classes } from "../ui/classes.ts";
import { GroupNode, OutsideNode, RouterNode } from "./GroupNode.tsx";
import { HostNode } from "./HostNode.tsx";
import { TraceLayer, WireLayer } from "./Overlays.tsx";
import { Toolbar } from "./Toolbar.tsx";
import { isFolded, useFolding } from "./folding.ts";
import { nextStop } from "./keyboard.ts";
import { type Box, type Layout, SIZE, computeLayout, endpointY } from "./layout.ts";
import { type Trace, traceReport } from "./trace.ts";
import { ZOOM, useCamera, useIsDistant } from "./viewport.ts";

// React Flow styles the type `group` itself.
const NODE_TYPES = { host: HostNode, networks: GroupNode, router: RouterNode, outside: OutsideNode };
const MINIMAP_MIN_HOSTS = 10;

interface Props {
  cluster: Cluster;
  selected: Item | undefined;
}

function useLayout({ cluster, selected }: Props, report: Report | null): Layout {
  const folding = useFolding();
  const singleColumn = useDisplay((display) => display.isPhone);
  const pinned = [selected?.id, report?.source.endpoint_id, report?.destination.endpoint_id].join();
  const previous = useRef({ folding, singleColumn, rowHeights: [] as number[] });
  return useMemo(() => {
    const keepsRows = previous.current.folding === folding && previous.current.singleColumn === singleColumn;
    const layout = computeLayout(cluster, {
      singleColumn,
      isFolded: (host) => isFolded(folding, host.id),
      pinned: new Set(pinned.split(",")),
      minRowHeights: keepsRows ? previous.current.rowHeights : [],
    });
    previous.current = { folding, singleColumn, rowHeights: layout.rowHeights };
    return layout;
  }, [cluster, folding, singleColumn, pinned]);
}

function buildNodes(layout: Layout, selected: Item | undefined, report: Report | null, trace: Trace | null): Node[] {
  const parties = report ? [report.source, report.destination] : [];
  const onPath = parties.flatMap((party) => [party.host_id, party.network_id]);
  const marked = [selected?.id, ...parties.map((party) => party.endpoint_id)];
  const node = (type: string, id: string, card: Box, isRelevant: boolean): Node => {
    const { x, y, width, height } = card;
    const className = classes(!isRelevant && "dimmed");
    return { type, id, position: { x, y }, width, height, className, data: { card, marked } };
  };
  const usesSelected = ({ host }: Layout["hosts"][number]) =>
    selected?.kind !== "network" || host.segments.some((segment) => segment.network === selected);
  const isOnPath = ({ networks, gateways }: Group) =>
    !report ||
    networks.some(({ id }) => onPath.includes(id)) ||
    parties.some(({ address, host_id }) => host_id === null && gateways.includes(address ?? ""));
  return [
    ...layout.routers.map((card) => node("router", `router${card.group.id}`, card, isOnPath(card.group))),
    ...layout.groups.map((card) => node("networks", card.group.id, card, isOnPath(card.group))),
    ...layout.hosts.map((card) => {
      return node("host", card.host.id, card, report ? onPath.includes(card.host.id) : usesSelected(card));
    }),
    ...(trace?.outside ?? []).map((card, index) => node("outside", `outside${index}`, card, true)),
  ];
}

function boxOf(layout: Layout, item: Item): Box | undefined {
  if (item.kind === "network") return layout.groups.find(({ group }) => group.networks.includes(item));
  const card = layout.hosts.find(({ host }) => host === (item.kind === "host" ? item : item.host));
  const y = card && endpointY(card, item.id);
  return card && y !== undefined ? { ...card, y: y - SIZE.endpoint / 2, height: SIZE.endpoint } : card;
}

function Canvas(props: Props) {
  const { cluster, selected } = props;
  const { report, highlighted } = useCurrentExplain();
  const isPhone = useDisplay((display) => display.isPhone);
  const layout = useLayout(props, report);
  const trace = useMemo(() => report && traceReport(layout, report), [layout, report]);
  const nodes = useMemo(() => buildNodes(layout, selected, report, trace), [layout, selected, report, trace]);
  const canMove = useOptionsStore((flow) => flow.panZoom !== null);
  const isReady = useViewportStore((flow) => flow.width > 0) && canMove;
  const height = useViewportStore((flow) => flow.height);
  const camera = useCamera();
  const fit = (animate = true) => camera.fit(layout.bounds, { animate, fillWidth: isPhone });

  // These effects omit the layout from their dependencies, so that updates leave the viewport where the user put it.
  const isEmpty = cluster.networks.length === 0;
  const foldAll = useFolding((folding) => folding.all);
  useEffect(() => {
    if (isReady) fit(false);
  }, [isReady, isPhone, isEmpty, foldAll]);
  useEffect(() => {
    const box = isReady && selected && boxOf(layout, selected);
    if (box) camera.reveal(box, selected.kind === "network" ? 0 : ZOOM.detail);
  }, [isReady, selected?.id, height]);
  useEffect(() => {
    // A phone has no room for the whole path.
    if (isReady && trace) camera.frame(isPhone ? trace.end : trace.bounds);
  }, [isReady, report]);

  const onKeyDown = (event: KeyboardEvent<HTMLElement>) => {
    if (event.ctrlKey || event.metaKey || event.altKey) return;
    const stop = nextStop(event.currentTarget, event.key);
    if (stop) {
      stop.focus({ preventScroll: true });
      camera.revealElement(stop);
    } else if (event.key === "+" || event.key === "=") camera.zoomBy(1.4);
    else if (event.key === "-") camera.zoomBy(1 / 1.4);
    else if (event.key === "0") fit();
    else return;
    event.preventDefault();
  };

  return (
    <div className="map">
      <div
        className="map-canvas"
        role="group"
        aria-label="Cluster map. Use the arrow keys to move and Enter to select. The List view has the same content."
        tabIndex={0}
        onKeyDown={onKeyDown}
      >
        <ReactFlow
          nodes={nodes}
          nodeTypes={NODE_TYPES}
          minZoom={ZOOM.min}
          maxZoom={ZOOM.max}
          nodesDraggable={false}
          nodesConnectable={false}
          nodesFocusable={false}
          elementsSelectable={false}
          zoomOnDoubleClick={false}
          panActivationKeyCode={null}
          disableKeyboardA11y
          proOptions={{ hideAttribution: true }}
          onPaneClick={() => useRoute.getState().panel?.kind !== "explain" && navigate({ panel: null })}
        >
          <Background gap={24} size={1.25} />
          <WireLayer layout={layout} selected={selected} muted={trace !== null} />
          {trace && <TraceLayer trace={trace} highlighted={highlighted} />}
          {cluster.hosts.length >= MINIMAP_MIN_HOSTS && !isPhone && <Overview />}
        </ReactFlow>
      </div>
      {!isPhone && <Toolbar camera={camera} onFit={() => fit()} />}
    </div>
  );
}

/** Shows where the viewport is, once the map no longer fits into it. */
function Overview() {
  return !useIsDistant() && <MiniMap pannable ariaLabel="Overview of the map" nodeBorderRadius={24} />;
}

export function MapView(props: Props) {
  return (
    <ReactFlowProvider>
      <Canvas {...props} />
    </ReactFlowProvider>
  );
}
