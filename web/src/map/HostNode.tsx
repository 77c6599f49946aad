/** A host's card: its interfaces, its networks and their containers. */

import type { Node, NodeProps } from "@xyflow/react";
import {
  ChevronDown,
  ChevronRight,
  EthernetPort,
  Lock,
  Server,
  ShieldCheck,
  TriangleAlert,
  Waypoints,
} from "lucide-react";
import { type EndpointItem, type HostItem, carrierLabel, countContainers } from "../model/cluster.ts";
import { policySummary } from "../model/features.ts";
import { count, plural } from "../model/format.ts";
import { healthLabel, isSilent } from "../model/health.ts";
import { seriesKey } from "../model/traffic.ts";
import { select } from "../state/route.ts";
import { HealthDot, PolicyIcon, linkState } from "../ui/Health.tsx";
import { Sparkline, Throughput } from "../ui/Traffic.tsx";
import { classes, networkColor } from "../ui/classes.ts";
import { Stop } from "./Stop.tsx";
import { toggleFolded } from "./folding.ts";
import { type HostCard, SIZE, type Section, type Uplink } from "./layout.ts";
import { useIsDistant, useIsNearScreen } from "./viewport.ts";

/** `marked` has the IDs of the selected object and of the ends of the `explain` path. */
export type Marked = (string | null | undefined)[];

export function HostNode({ data: { card, marked } }: NodeProps<Node<{ card: HostCard; marked: Marked }>>) {
  const { host, folded, uplinks, sections } = card;
  const isDistant = useIsDistant();
  const isDetailed = useIsNearScreen(card) && !isDistant;
  const isSelected = marked.includes(host.id);
  // From a distance, one square is easy to miss, so the whole card shows a container's problem.
  const hasHiddenProblem = isDistant && host.endpoints.some((endpoint) => endpoint.findings.length > 0);
  const health = host.health === "ok" && hasHiddenProblem ? "warning" : host.health;
  const state = [`is-${health}`, isSelected && "selected", isSilent(host.data) && "silent"];
  return (
    <div className={classes("card", isDistant && "distant", ...state)} data-host={host.name}>
      <div className="card-header">
        <Stop item={host} marked={isSelected} className="card-title">
          <Server className="card-icon" />
          <span className="card-name">{host.name}</span>
          <span className="card-subtitle">
            <HealthDot health={host.health} />
            {(host.health === "ok" && host.data.address) || healthLabel(host)}
          </span>
        </Stop>
        {isDetailed && <Sparkline series={host.id} />}
        {isDetailed && host.endpoints.length > 0 && (
          <button
            className="icon-button card-fold"
            data-stop
            tabIndex={-1}
            aria-expanded={!folded}
            aria-label={`Containers on ${host.name}`}
            title={folded ? "Unfold" : "Fold"}
            onClick={() => toggleFolded(host.id)}
          >
            {folded ? <ChevronRight /> : <ChevronDown />}
          </button>
        )}
      </div>
      {isDistant && <EndpointGrid card={card} marked={marked} />}
      {isDetailed && (
        <>
          {uplinks.length > 0 && (
            <div className="uplinks">
              {uplinks.map((uplink) => (
                <UplinkRow key={uplink.name} host={host} uplink={uplink} />
              ))}
            </div>
          )}
          {sections.map((section) => (
            <SegmentRows key={section.segment.network.id} section={section} folded={folded} marked={marked} />
          ))}
          {sections.length === 0 && (
            <div className="segment-heading muted">{isSilent(host.data) ? "No known containers" : "No containers"}</div>
          )}
        </>
      )}
    </div>
  );
}

function SegmentRows({ section, folded, marked }: { section: Section; folded: boolean; marked: Marked }) {
  const { segment, shown, more, hasPolicyRow } = section;
  const { host, network, endpoints } = segment;
  const policies = policySummary(endpoints.map(({ data }) => data));
  const hasProblem =
    network.findings.some((finding) => finding.reported_by.includes(host.id)) ||
    (folded && endpoints.some((endpoint) => endpoint.findings.length > 0));
  return (
    <div className={classes("segment", networkColor(network), shown.length > 0 && "open")}>
      <div className="segment-heading">
        <span className="segment-name">{network.name}</span>
        {folded && <span className="segment-count">{count(countContainers(endpoints))}</span>}
        {folded && policies && (
          <span className="shield" title={policies}>
            <ShieldCheck />
          </span>
        )}
        {hasProblem && <TriangleAlert className="is-warning status-icon" role="img" aria-label="Has a problem" />}
        <span className="segment-carrier">
          {network.data.encrypted && <Lock />}
          {carrierLabel(segment)}
        </span>
        {folded && <Throughput series={seriesKey.segment(host.id, network.id)} />}
      </div>
      {shown.map((endpoint) => (
        <Stop key={endpoint.id} item={endpoint} marked={marked.includes(endpoint.id)} className="endpoint">
          <HealthDot health={endpoint.health} />
          <span className="endpoint-name keep-end">
            <bdi>{endpoint.name}</bdi>
          </span>
          {endpoint.data.policy && <PolicyIcon policy={endpoint.data.policy} />}
          <span className="endpoint-address">{endpoint.addresses[0]}</span>
          <Throughput series={endpoint.id} />
        </Stop>
      ))}
      {more > 0 && (
        <button className="endpoint more" data-stop tabIndex={-1} onClick={() => select(host)}>
          {plural(more, "more container")}
        </button>
      )}
      {hasPolicyRow && (
        <div className="policy-row" title={policies}>
          <span className="policy-chip">
            <ShieldCheck /> <span>{policies}</span>
          </span>
        </div>
      )}
    </div>
  );
}

function UplinkRow({ host, uplink: { name, link } }: { host: HostItem; uplink: Uplink }) {
  if (name === null) {
    const overlays = host.segments.filter(({ network }) => network.data.driver === "overlay");
    const members = new Set(overlays.flatMap(({ network }) => network.segments.map((segment) => segment.host)));
    return (
      <div className="link-row">
        <Waypoints />
        <span className="link-name">Tunnels</span>
        <span className="link-detail">{plural(members.size - 1, "peer")}</span>
      </div>
    );
  }
  const state = link && linkState(link);
  const isFaulty = state && state.health !== "ok";
  return (
    <div className="link-row">
      <EthernetPort />
      <span className="link-name">{name}</span>
      <span className={classes("link-detail", isFaulty && "is-warning status-text")}>
        {isFaulty ? state.label : link ? `MTU ${link.mtu}` : isSilent(host.data) && "Last known state"}
      </span>
      <Throughput series={seriesKey.link(host.id, name)} />
    </div>
  );
}

/** Draws each endpoint as a square, with one path per color so that thousands of them need few elements. */
function EndpointGrid({ card, marked }: { card: HostCard; marked: Marked }) {
  const endpoints = card.sections.flatMap((section) => section.segment.endpoints);
  const [width, height] = [SIZE.width - 40, card.height - 96];
  let columns = 10;
  while (Math.ceil(endpoints.length / columns) * (width / columns) > height) columns++;
  const pitch = width / columns;
  const colorOf = ({ id, health, network }: EndpointItem) =>
    marked.includes(id) ? "marked" : health === "ok" ? networkColor(network) : `is-${health}`;
  const paths = new Map<string, string>();
  endpoints.forEach((endpoint, index) => {
    const [x, y, side] = [(index % columns) * pitch + 2, Math.floor(index / columns) * pitch + 2, pitch * 0.6];
    paths.set(colorOf(endpoint), `${paths.get(colorOf(endpoint)) ?? ""}M${x} ${y}h${side}v${side}h${-side}z`);
  });
  return (
    <svg className="endpoint-grid" width={width} height={height} strokeWidth={pitch * 0.16} aria-hidden>
      {[...paths].map(([color, path]) => (
        <path key={color} className={color} d={path} />
      ))}
    </svg>
  );
}
