/** The building blocks of the side panel. */

import { X } from "lucide-react";
import type { ReactNode } from "react";
import type { HostEvent } from "../api/topology";
import { type Cluster, type EndpointItem, type Problem, healthLabel } from "../model/cluster";
import { count, dateTime, recentTime } from "../model/format";
import { navigate } from "../state/route";
import { IconButton, Message, usePaged } from "../ui/Controls";
import { HealthDot, HealthIcon } from "../ui/Health";
import { ItemLink } from "../ui/Item";
import { Throughput } from "../ui/Traffic";

interface HeaderProps {
  icon: ReactNode;
  title: string;
  subtitle: ReactNode;
}

export function PanelHeader({ icon, title, subtitle }: HeaderProps) {
  return (
    <header className="panel-header">
      <span className="panel-icon">{icon}</span>
      <h2>{title}</h2>
      <div className="panel-subtitle">{subtitle}</div>
      <IconButton icon={X} label="Close" onClick={() => navigate({ panel: null })} />
    </header>
  );
}

export function Section({ title, total, children }: { title: string; total?: number; children: ReactNode }) {
  return (
    <section className="section" aria-label={title}>
      <h3>
        {title} {total !== undefined && <span className="section-total">{count(total)}</span>}
      </h3>
      {children}
    </section>
  );
}

/** Lists labeled values, and omits those that are empty. */
export function Facts({ title = "Details", facts }: { title?: string; facts: Record<string, ReactNode> }) {
  const present = Object.entries(facts).filter(([, value]) => (Array.isArray(value) ? value.length > 0 : value));
  return (
    <Section title={title}>
      <dl className="facts">
        {present.map(([label, value]) => (
          <div key={label}>
            <dt>{label}</dt>
            <dd>{value}</dd>
          </div>
        ))}
      </dl>
    </Section>
  );
}

/** Lists problems with their fixes. With `linked`, each one starts with the object that it affects. */
export function Problems({ problems, linked = false }: { problems: Problem[]; linked?: boolean }) {
  const [shown, more] = usePaged(problems, 4);
  if (problems.length === 0) return null;
  return (
    <Section title="Problems" total={problems.length}>
      <ul className="problems">
        {shown.map(({ finding, item }, index) => (
          <li key={index}>
            <HealthIcon health={item?.health === "down" ? "down" : "warning"} />
            <div className="problem-title">
              {!linked ? finding.name : item ? <ItemLink item={item} /> : "Store"}
              <code className="problem-code">{finding.code}</code>
            </div>
            <p>
              <Message text={finding.problem} />
            </p>
            {finding.hint && (
              <p className="muted">
                <strong>Fix:</strong> <Message text={finding.hint} />
              </p>
            )}
          </li>
        ))}
      </ul>
      {more}
    </Section>
  );
}

export function EndpointList({
  title,
  endpoints,
  total,
}: {
  title: string;
  endpoints: EndpointItem[];
  total?: number;
}) {
  const [shown, more] = usePaged(endpoints, 8);
  if (endpoints.length === 0) return null;
  return (
    <Section title={title} total={total}>
      {shown.map((endpoint) => (
        <ItemLink key={endpoint.id} item={endpoint} className="row">
          <HealthDot health={endpoint.health} />
          <span className="row-name">{endpoint.name}</span>
          {endpoint.health !== "ok" && <span className="visually-hidden">{healthLabel(endpoint)}</span>}
          <code className="row-detail">{endpoint.addresses[0]}</code>
          <Throughput series={endpoint.id} />
        </ItemLink>
      ))}
      {more}
    </Section>
  );
}

const ACTIONS: Record<string, string> = {
  connect: "attached",
  disconnect: "detached",
  create: "created",
  remove: "removed",
  update: "updated",
  rename: "renamed",
  register: "registered",
  renumber: "changed its address",
  conflict: "has an address conflict",
  ready: "recovered",
  unknown: "stopped responding",
  reachable: "is reachable",
  unreachable: "is unreachable",
};
const WARNINGS = new Set(["conflict", "degraded", "failed", "unknown", "unreachable", "full", "restored", "stale"]);

/** Omits the events that only accompany an attach or a detach. */
const isNotable = ({ object, action }: HostEvent) => object !== "sandbox" && action !== "reserve";

export function Events({ cluster, filter }: { cluster: Cluster; filter?: (event: HostEvent) => boolean }) {
  const events = cluster.topology.events.filter((event) => isNotable(event) && (filter?.(event) ?? true)).reverse();
  const [shown, more] = usePaged(events, 8);
  if (cluster.topology.redacted) return null;
  return (
    <Section title="Events">
      {events.length === 0 && <p className="muted">No recent events.</p>}
      <ol className="events">
        {shown.map((event, index) => {
          const { id, name, object, action, attributes, time } = event;
          const item = cluster.byId.get(id);
          const subject = object === "store" ? "Store" : name;
          const reporter = cluster.byId.get(event.host)?.name;
          const where = object === "host" || object === "store" ? `seen by ${reporter}` : `on ${reporter}`;
          return (
            <li key={index} className={WARNINGS.has(action) ? "is-warning" : undefined}>
              <span className="event-title">
                <strong>{item ? <ItemLink item={item}>{name}</ItemLink> : subject}</strong> {ACTIONS[action] ?? action}
              </span>
              <time title={dateTime(time)}>{recentTime(time)}</time>
              <span className="event-detail">
                {[reporter && where, attributes.network, attributes.reason].filter(Boolean).join(" · ")}
              </span>
            </li>
          );
        })}
      </ol>
      {more}
    </Section>
  );
}
