/** The building blocks of the side panel. */

import { X } from "lucide-react";
import type { ReactNode } from "react";
import type { HostEvent } from "../api/topology.ts";
import { type Cluster, type EndpointItem, type Problem, countContainers } from "../model/cluster.ts";
import { describeEvent } from "../model/events.ts";
import { count, dateTime, recentTime } from "../model/format.ts";
import { healthLabel } from "../model/health.ts";
import { useLive } from "../state/live.ts";
import { navigate } from "../state/route.ts";
import { IconButton, Message, UnlockLink, usePaged } from "../ui/Controls.tsx";
import { HealthDot, HealthIcon } from "../ui/Health.tsx";
import { ItemLink } from "../ui/Item.tsx";
import { Throughput } from "../ui/Traffic.tsx";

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
export function Problems({
  title = "Problems",
  problems,
  linked = false,
}: {
  title?: string;
  problems: Problem[];
  linked?: boolean;
}) {
  const [shown, more] = usePaged(problems, 4);
  const isRedacted = useLive((live) => live.cluster?.topology.redacted);
  if (problems.length === 0) return null;
  return (
    <Section title={title} total={problems.length}>
      <ul className="problems">
        {shown.map(({ finding, item }, index) => (
          <li key={index}>
            <HealthIcon health={item?.health === "down" ? "down" : "warning"} />
            <div className="problem-title">
              {!linked ? finding.name : item ? <ItemLink item={item} /> : "Store"}
              <code className="problem-code">{finding.code}</code>
            </div>
            {/* Only the page's own findings have no code, and those are not redacted. */}
            {isRedacted && finding.code ? (
              <p>
                <UnlockLink /> to see the details and the fix.
              </p>
            ) : (
              <p>
                <Message text={finding.problem} />
              </p>
            )}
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

interface EndpointListProps {
  title: string;
  endpoints: EndpointItem[];
  /** What tells the containers apart, because several can have the same name. */
  details: ("host" | "network" | "address")[];
  counted?: boolean;
}

export function EndpointList({ title, endpoints, details, counted }: EndpointListProps) {
  const [shown, more] = usePaged(endpoints, 8);
  if (endpoints.length === 0) return null;
  return (
    <Section title={title} total={counted ? countContainers(endpoints) : undefined}>
      {shown.map((endpoint) => (
        <ItemLink key={endpoint.id} item={endpoint} className="row">
          <HealthDot health={endpoint.health} />
          <span className="row-name keep-end">
            <bdi>{endpoint.name}</bdi>
          </span>
          {endpoint.health !== "ok" && <span className="visually-hidden">{healthLabel(endpoint)}</span>}
          <span className="row-detail">
            {details
              .flatMap((key) => (key === "address" ? endpoint.addresses.slice(0, 1) : endpoint[key].name))
              .join(" · ")}
          </span>
          <Throughput series={endpoint.id} />
        </ItemLink>
      ))}
      {more}
    </Section>
  );
}

export function Events({ cluster, filter }: { cluster: Cluster; filter?: (event: HostEvent) => boolean }) {
  const described = cluster.topology.events.flatMap((event) => {
    const words = (filter?.(event) ?? true) && describeEvent(event);
    return words ? { ...event, ...words } : [];
  });
  const events = described.reverse();
  const [shown, more] = usePaged(events, 8);
  if (cluster.topology.redacted) return null;
  return (
    <Section title="Events">
      {events.length === 0 && <p className="muted">No recent events.</p>}
      <ol className="events">
        {shown.map((event, index) => {
          const { id, object, attributes, time, noun, subject, phrase, isWarning } = event;
          const item = cluster.byId.get(id);
          const reporter = cluster.byId.get(event.host)?.name;
          const where = object === "host" || object === "store" ? `seen by ${reporter}` : `on ${reporter}`;
          return (
            <li key={index} className={isWarning ? "is-warning" : undefined}>
              <span className="event-title">
                {noun} <strong>{item ? <ItemLink item={item}>{subject}</ItemLink> : subject}</strong> {phrase}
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
