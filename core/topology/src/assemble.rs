//! Merges the hosts' reports into one topology.

use std::collections::{BTreeMap, BTreeSet};

use model::view::{self, HostView, MulticastMode, StoreState};
use model::{DriverKind, HostId, NetworkId, Subject};

use crate::map::{Attachment, Endpoint, Host, Network, Store, Topology};
use crate::report::{Inventory, Report};
use crate::{Purpose, events, service_list, urls};

/// The outcome of querying one host.
#[derive(Debug, Clone, Copy)]
pub enum Reply<'a> {
    /// The host described itself.
    Report(&'a Report),
    /// The query failed for this reason.
    Failed(&'a str),
    /// The host was not queried, because the request is unprivileged.
    NotQueried,
}

/// The inputs of [`Topology::assemble`].
#[derive(Debug)]
pub struct Sources<'a> {
    /// Whether the hosts share a store.
    pub clustered: bool,
    /// Whether the other fields have been redacted.
    pub redacted: bool,
    /// Store type and location.
    pub store_name: String,
    /// Whether the store is reachable.
    pub store_state: StoreState,
    /// Every host of the cluster, sorted by name.
    pub hosts: Vec<(&'a HostView, Reply<'a>)>,
    /// The store's records, which are used for the hosts without a report.
    pub stored: &'a Inventory,
}

impl<'a> Sources<'a> {
    /// Returns the reports, starting with the serving host's, whose network settings take precedence.
    fn reports(&self) -> Vec<(&'a HostView, &'a Report)> {
        let mut reports = Vec::new();
        for &(host, reply) in &self.hosts {
            if let Reply::Report(report) = reply {
                reports.push((host, report));
            }
        }
        reports.sort_by_key(|(host, _)| !host.this);
        reports
    }
}

impl Topology {
    /// Builds the topology. A host's report is trusted only for that host's own endpoints and services.
    pub fn assemble(sources: &Sources<'_>) -> Self {
        let reports = sources.reports();
        let mut networks = merge_networks(sources, &reports);
        let mut endpoints = merge_endpoints(sources, &reports);
        endpoints.retain(|endpoint| networks.contains_key(&endpoint.network));
        for endpoint in &mut endpoints {
            endpoint.urls = urls::of(endpoint, &networks[&endpoint.network]);
            // A host can only rule out some of these URLs, so it cannot add a link of its own.
            if let Some((_, report)) = reports.iter().find(|(host, _)| host.id == endpoint.host)
                && let Some(served) = report.served_urls.get(&endpoint.id)
            {
                endpoint.urls.retain(|url| served.contains(url));
            }
        }

        let users: BTreeSet<_> = endpoints.iter().map(|endpoint| (&endpoint.network, &endpoint.host)).collect();
        for network in networks.values_mut() {
            network.hosts = attachments(sources, network, &users);
        }
        let mut networks: Vec<Network> = networks.into_values().collect();
        networks.sort_by(|a, b| a.name.cmp(&b.name));

        let has_failure = sources.hosts.iter().any(|(_, reply)| matches!(reply, Reply::Failed(_)));
        let is_store_down = matches!(sources.store_state, StoreState::Unreachable { .. } | StoreState::Stale { .. });
        let mut topology = Self {
            clustered: sources.clustered,
            redacted: sources.redacted,
            partial: has_failure || (is_store_down && reports.len() < sources.hosts.len()),
            store: Store { name: sources.store_name.clone(), state: sources.store_state.clone(), findings: Vec::new() },
            hosts: sources.hosts.iter().map(|(view, reply)| host(view, *reply)).collect(),
            networks,
            endpoints,
            services: Vec::new(),
            warnings: Vec::new(),
            events: events::merge(&reports),
        };

        let own = reports.iter().find(|(host, _)| host.this).map(|(_, report)| report.findings.as_slice());
        for (host, report) in &reports {
            let mut findings = report.findings.clone();
            if !host.this {
                findings.retain(|finding| adds_to(own.unwrap_or_default(), host, finding));
            }
            topology.add_findings(&host.id, &findings);
            topology.add_findings(&host.id, &report.warnings);
        }
        topology.services = service_list::merge(sources, &topology);
        topology
    }
}

/// Returns whether the `finding` of another host, `reporter`, adds anything to the serving host's `own` findings.
///
/// The serving host asks the store's members itself, and more recently, so a dead member is shown only once.
fn adds_to(own: &[view::Finding], reporter: &HostView, finding: &view::Finding) -> bool {
    if finding.object == Subject::Member {
        return finding.name == reporter.name;
    }

    let mut members = own.iter().filter(|cause| cause.object == Subject::Member);
    !members.any(|cause| {
        finding.code.is_caused_by(cause.code) && (finding.object == Subject::Store || finding.name == cause.name)
    })
}

fn host(view: &HostView, reply: Reply<'_>) -> Host {
    let (interfaces, unavailable) = match reply {
        Reply::Report(report) => (report.interfaces.clone(), None),
        Reply::Failed(reason) => (Vec::new(), Some(reason.to_owned())),
        Reply::NotQueried => (Vec::new(), None),
    };
    Host {
        id: view.id.clone(),
        name: view.name.clone(),
        this: view.this,
        state: view.status,
        version: view.version.clone(),
        address: view.vtep,
        unavailable,
        interfaces,
        findings: Vec::new(),
    }
}

fn merge_networks(sources: &Sources<'_>, reports: &[(&HostView, &Report)]) -> BTreeMap<NetworkId, Network> {
    let mut merged: BTreeMap<NetworkId, Network> = BTreeMap::new();
    for network in reports.iter().flat_map(|(_, report)| &report.inventory.networks) {
        let known = merged.entry(network.id.clone()).or_insert_with(|| network.clone());
        merge_subnets(known, network);
    }

    for network in &sources.stored.networks {
        let known = merged.entry(network.id.clone()).or_insert_with(|| network.clone());
        merge_subnets(known, network);
    }
    merged
}

fn merge_subnets(known: &mut Network, other: &Network) {
    for subnet in &other.subnets {
        match known.subnets.iter_mut().find(|known| known.prefix == subnet.prefix) {
            Some(known) => known.merge(subnet),
            None => known.subnets.push(subnet.clone()),
        }
    }
}

fn merge_endpoints(sources: &Sources<'_>, reports: &[(&HostView, &Report)]) -> Vec<Endpoint> {
    let silent: BTreeSet<&HostId> = sources
        .hosts
        .iter()
        .filter(|(_, reply)| !matches!(reply, Reply::Report(_)))
        .map(|(host, _)| &host.id)
        .collect();
    let stored = sources.stored.endpoints.iter().filter(|endpoint| silent.contains(&endpoint.host));
    let reported = reports
        .iter()
        .flat_map(|(host, report)| report.inventory.endpoints.iter().filter(|endpoint| endpoint.host == host.id));

    let mut seen = BTreeSet::new();
    let mut endpoints = Vec::new();
    for endpoint in reported.chain(stored) {
        if seen.insert(&endpoint.id) {
            endpoints.push(endpoint);
        }
    }
    endpoints.sort_by_key(|endpoint| (&endpoint.name, &endpoint.id));
    endpoints.into_iter().cloned().collect()
}

/// Lists the hosts that use `network`. `users` has the network and host of every endpoint.
fn attachments(sources: &Sources<'_>, network: &Network, users: &BTreeSet<(&NetworkId, &HostId)>) -> Vec<Attachment> {
    let reserved = network
        .subnets
        .iter()
        .flat_map(|subnet| &subnet.reserved)
        .filter(|reserved| matches!(reserved.purpose, Purpose::HostAccess | Purpose::Floating));
    let with_access: BTreeSet<&HostId> = reserved.filter_map(|reserved| reserved.host.as_ref()).collect();

    let mut attachments = Vec::new();
    for &(host, reply) in &sources.hosts {
        if !sources.clustered || users.contains(&(&network.id, &host.id)) || with_access.contains(&host.id) {
            attachments.push(Attachment {
                host: host.id.clone(),
                interface: carrier(network, reply),
                multicast: multicast_mode(network, reply),
            });
        }
    }
    attachments
}

fn multicast_mode(network: &Network, reply: Reply<'_>) -> Option<MulticastMode> {
    let Reply::Report(report) = reply else { return None };
    let reported = report.inventory.networks.iter().find(|own| own.id == network.id)?;
    reported.hosts.first()?.multicast
}

/// Returns the name of the interface that carries `network` on a host.
fn carrier(network: &Network, reply: Reply<'_>) -> Option<String> {
    let Reply::Report(report) = reply else { return network.parent.clone() };
    if network.driver == DriverKind::Overlay {
        return report.interfaces.iter().find(|interface| interface.underlay).map(|interface| interface.name.clone());
    }

    let reported = report.inventory.networks.iter().find(|own| own.id == network.id);
    reported.unwrap_or(network).parent.clone()
}
