/** The side panel for a selected host, network or endpoint. */

import { Route } from "lucide-react";
import type { Policy } from "../api/topology.ts";
import type { Cluster, EndpointItem, HostItem, Item, NetworkItem } from "../model/cluster.ts";
import { carrierLabel, countContainers, explainName } from "../model/cluster.ts";
import { bandwidthLabel, formatPorts, isolationLabel, multicastLabel, reservedFor } from "../model/features.ts";
import { dateTime, plural } from "../model/format.ts";
import { healthLabel, isLocked, isSilent } from "../model/health.ts";
import { seriesKey } from "../model/traffic.ts";
import { openExplain, useHref } from "../state/route.ts";
import { Copyable, UnlockLink, usePaged } from "../ui/Controls.tsx";
import { HealthBadge, HealthDot, HealthIcon, linkState } from "../ui/Health.tsx";
import { ItemIcon, ItemLink, KIND_LABELS } from "../ui/Item.tsx";
import { PoolUsage } from "../ui/PoolUsage.tsx";
import { Throughput } from "../ui/Traffic.tsx";
import { Url } from "../ui/Url.tsx";
import { EndpointList, Events, Facts, PanelHeader, Problems, Section } from "./Sections.tsx";
import { TrafficSection } from "./TrafficChart.tsx";

const RUNTIMES = { docker: "Docker", podman: "Podman", cni: "CNI" };

const copyable = (values: string[]) => values.map((value) => <Copyable key={value} text={value} />);

const hostsOf = (item: Item) =>
  item.kind === "network" ? item.segments.map(({ host }) => host) : [item.kind === "host" ? item : item.host];

export function Details({ cluster, item }: { cluster: Cluster; item: Item }) {
  const subtitle = (
    <>
      {KIND_LABELS[item.kind]} <HealthBadge health={item.health} label={healthLabel(item)} />
    </>
  );
  return (
    <>
      <PanelHeader icon={<ItemIcon item={item} />} title={item.name} subtitle={subtitle} />
      {item.kind !== "network" && (
        <div className="panel-actions">
          <button className="button" onClick={() => openExplain(explainName(cluster, item), "")}>
            <Route /> Explain from here
          </button>
          <button
            className="button"
            onClick={() =>
              openExplain("", (item.kind === "endpoint" && item.data.urls[0]) || explainName(cluster, item))
            }
          >
            Explain to here
          </button>
        </div>
      )}
      <Problems problems={item.findings.map((finding) => ({ finding, item }))} />
      <Problems title="Warnings" problems={cluster.warnings.filter((warning) => warning.item === item)} />
      <Problems title="Not checked" problems={cluster.unchecked.filter((reason) => reason.item === item)} />
      {item.kind === "endpoint" && isSilent(item.host.data) && (
        <p className="section muted">This container's host is not responding, so this is its last known state.</p>
      )}
      {item.health === "unknown" && hostsOf(item).some(({ data }) => isLocked(data, cluster.topology)) && (
        <p className="section muted">
          <UnlockLink /> to see the state of other hosts.
        </p>
      )}
      <TrafficSection cluster={cluster} item={item} />
      {item.kind === "host" && <HostDetails host={item} />}
      {item.kind === "network" && <NetworkDetails network={item} />}
      {item.kind === "endpoint" && <EndpointDetails endpoint={item} />}
      <Events
        cluster={cluster}
        filter={({ id, host, attributes }) =>
          id === item.id || host === item.id || (item.kind === "network" && attributes.network === item.name)
        }
      />
    </>
  );
}

function HostDetails({ host }: { host: HostItem }) {
  const { address, version, interfaces, unavailable } = host.data;
  const [links, moreLinks] = usePaged(interfaces, 8);
  const overlays = host.segments.filter(({ network }) => network.data.driver === "overlay");
  return (
    <>
      <Facts
        facts={{
          Address: address && <Copyable text={address} />,
          Networks: host.segments.map(({ network }) => <ItemLink key={network.id} item={network} />),
          Version: version,
          Role: host.data.this && "Serves this page",
          "Last error": unavailable,
          ID: <Copyable text={host.id.slice(0, 12)} />,
        }}
      />
      {links.length > 0 && (
        <Section title="Interfaces" total={interfaces.length}>
          {links.map((link) => {
            const { health, label } = linkState(link);
            const kind = link.vlan === null ? link.kind : `VLAN ${link.vlan}`;
            return (
              <div key={link.name} className="row" title={link.subnets.join(", ")}>
                <HealthDot health={health} />
                <span className="row-name">{link.name}</span>
                <span className="row-detail">{health === "ok" ? `${kind} · MTU ${link.mtu}` : label}</span>
                <Throughput series={seriesKey.link(host.id, link.name)} />
              </div>
            );
          })}
          {moreLinks}
        </Section>
      )}
      {overlays.length > 0 && (
        <Section title="Tunnels" total={overlays.length}>
          {overlays.map((segment) => (
            <ItemLink key={segment.network.id} item={segment.network} className="row">
              <ItemIcon item={segment.network} />
              <span className="row-name">{segment.network.name}</span>
              <span className="row-detail">
                {carrierLabel(segment)} · {plural(segment.network.segments.length - 1, "peer")}
              </span>
              <Throughput series={seriesKey.tunnel(host.id, segment.network.name)} />
            </ItemLink>
          ))}
        </Section>
      )}
      <EndpointList title="Containers" endpoints={host.endpoints} details={["network", "address"]} counted />
    </>
  );
}

function NetworkDetails({ network }: { network: NetworkItem }) {
  const { driver, parent, vni, encrypted, internal, dhcp, mtu, subnets, dns_servers } = network.data;
  const hostAddresses = reservedFor(network.data, "host_access");
  const limits = bandwidthLabel(network.data.bandwidth);
  const [segments, moreSegments] = usePaged(network.segments, 8);
  const href = useHref();
  return (
    <>
      {subnets.length > 0 && (
        <Section title="Subnets">
          {subnets.map((subnet) => (
            <a
              key={subnet.prefix}
              className="row tall"
              title="Open the address map"
              href={href({ view: "addresses", subnet: `${network.slug}/${subnet.prefix}`, block: null })}
            >
              <PoolUsage network={network} subnet={subnet} />
            </a>
          ))}
        </Section>
      )}
      <Facts
        facts={{
          Driver: driver,
          Parent: parent,
          VNI: vni,
          Encryption: driver === "overlay" && (encrypted ? "WireGuard" : "None"),
          Addresses: dhcp ? "From the LAN's DHCP server" : "Allocated by Trunkline",
          Gateway: internal ? "None (internal network)" : copyable(subnets.flatMap(({ gateway }) => gateway ?? [])),
          "DNS server": copyable(dns_servers),
          "Host access": network.data.host_access && "On",
          Multicast: multicastLabel(network.data),
          "Default limit": limits,
          MTU: mtu,
          ID: <Copyable text={network.id.slice(0, 12)} />,
        }}
      />
      <FloatingIps network={network} />
      {segments.length > 0 && (
        <Section title="Hosts" total={network.segments.length}>
          {segments.map(({ host, link, endpoints }) => (
            <ItemLink key={host.id} item={host} className="row">
              <HealthDot health={host.health} />
              <span className="row-name">{host.name}</span>
              <span className="row-detail">
                {(hostAddresses.find((entry) => entry.host === host.id)?.address ?? link)?.concat(" · ")}
                {plural(countContainers(endpoints), "container")}
              </span>
              <Throughput series={seriesKey.segment(host.id, network.id)} />
            </ItemLink>
          ))}
          {moreSegments}
        </Section>
      )}
      <EndpointList title="Containers" endpoints={network.endpoints} details={["host", "address"]} counted />
    </>
  );
}

/** Lists a network's floating IPs, each with the containers that hold it. */
function FloatingIps({ network }: { network: NetworkItem }) {
  const addresses = [...new Set(reservedFor(network.data, "floating").map(({ address }) => address))];
  const [shown, more] = usePaged(addresses, 8);
  if (addresses.length === 0) return null;
  return (
    <Section title="Floating IPs" total={addresses.length}>
      {shown.map((address) => {
        const holders = network.endpoints.filter(({ data }) => data.floating_ips.includes(address));
        return (
          <div key={address} className="row">
            <code className="row-name">{address}</code>
            {holders.length === 0 && <span className="row-detail">No known holder</span>}
            {holders.map((holder) => (
              <ItemLink key={holder.id} item={holder} />
            ))}
          </div>
        );
      })}
      {more}
    </Section>
  );
}

function PolicyDetails({ policy }: { policy: Policy }) {
  const facts = {
    "Selected by": policy.policies.join(", "),
    Restricts: isolationLabel(policy),
    Unprotected: policy.unprotected?.map((name) => (
      <span key={name} className="flagged" title="Policies do not cover this interface">
        <HealthIcon health="warning" /> {name}
      </span>
    )),
  };
  return <Facts title="Network policy" facts={facts} />;
}

function EndpointDetails({ endpoint }: { endpoint: EndpointItem }) {
  const { data, host, network } = endpoint;
  const siblings = host.endpoints.filter((other) => other.data.name === data.name && other !== endpoint);
  return (
    <>
      <Facts
        facts={{
          URL: data.urls.map((url) => <Url key={url} url={url} />),
          Container: data.name !== endpoint.name && <Copyable text={data.name} />,
          "LAN name": copyable(data.mdns_names),
          "IP address": copyable(endpoint.addresses),
          "Floating IP": copyable(data.floating_ips),
          "MAC address": data.mac && <Copyable text={data.mac} />,
          Network: <ItemLink item={network} />,
          Host: <ItemLink item={host} />,
          Interface: [data.interface, data.mtu && `MTU ${data.mtu}`].filter(Boolean).join(" · "),
          "Bandwidth limit": bandwidthLabel(data.bandwidth),
          "Published ports": copyable(data.published.map(formatPorts)),
          Aliases: data.aliases.join(", "),
          Runtime: data.runtime && RUNTIMES[data.runtime],
          Attached: dateTime(data.created),
          ID: <Copyable text={endpoint.id.slice(0, 12)} />,
        }}
      />
      {data.policy && <PolicyDetails policy={data.policy} />}
      <EndpointList title="On other networks" endpoints={siblings} details={["network", "address"]} />
    </>
  );
}
