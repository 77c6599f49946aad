//! Chooses the containers from which a check sends its probes.

use std::collections::BTreeSet;
use std::net::IpAddr;

use explain::observation::{Link, Route};
use explain::query::ResolverConfig;
use explain::{Family, Inventory};
use model::view::{EndpointView, Finding, KeptFor, NetworkView};
use model::{FindingCode, HostId};

use crate::app::App;
use crate::check::coverage::{self, Coverage};
use crate::check::sender::Sender;

/// The most endpoints that one check tests.
const MAX_SUBJECTS: usize = 32;
/// The most endpoints that it tests on one network.
const MAX_PER_NETWORK: usize = 8;
/// The most gateways and DNS servers that are remembered. Containers choose their own servers.
const MAX_RESPONDERS: usize = 4096;

/// A local endpoint to test.
pub(super) struct Subject<'a> {
    app: &'a App,
    pub(super) inventory: &'a Inventory,
    pub(super) network: &'a NetworkView,
    pub(super) endpoint: &'a EndpointView,
    /// The index of the endpoint's interface.
    pub(super) link: u32,
    /// All interfaces of the container.
    links: Vec<Link>,
    /// The endpoints on other hosts to exchange traffic with.
    pub(super) peers: Vec<&'a EndpointView>,
}

impl<'a> Subject<'a> {
    /// Returns `None` if the container has no interface with the endpoint's address.
    fn open(
        app: &'a App,
        inventory: &'a Inventory,
        network: &'a NetworkView,
        endpoint: &'a EndpointView,
    ) -> Option<Self> {
        let links = Sender::Container(endpoint).links();
        let address = endpoint.ips().next()?;
        let link = links.iter().find(|link| link.addresses.iter().any(|own| own.addr() == address))?.index;
        Some(Self { app, inventory, network, endpoint, link, links, peers: Vec::new() })
    }

    pub(super) fn container(&self) -> Sender<'a> {
        Sender::Container(self.endpoint)
    }

    /// Returns the container's DNS settings, including those that only Docker knows.
    pub(super) fn resolver(&self) -> ResolverConfig {
        let mut config = self.container().resolver();
        if let Some(namespace) = self.container().open() {
            crate::explain::host::add_own_forwarders(self.app, &namespace, &mut config);
        }
        config
    }

    /// Returns the type of the interface through which the container reaches the internet.
    pub(super) fn uplink_kind(&self, family: Family) -> Option<&str> {
        let Route::Via { link: index, .. } = self.container().default_route(family)? else { return None };
        self.links.iter().find(|link| link.index == index).map(|link| link.kind.as_str())
    }

    /// Returns whether a gateway or a DNS server has responded on this network in an earlier check.
    pub(super) fn has_responded(&self, role: &'static str, address: IpAddr) -> bool {
        self.app.responders.lock().contains(&(self.network.id.clone(), role, address))
    }

    pub(super) fn remember_response(&self, role: &'static str, address: IpAddr) {
        let mut responders = self.app.responders.lock();
        if responders.len() >= MAX_RESPONDERS {
            responders.clear();
        }
        responders.insert((self.network.id.clone(), role, address));
    }
}

/// Starts `items` at a random position, so that repeated checks of a large host cover all of them.
pub(super) fn rotated<T>(mut items: Vec<T>) -> Vec<T> {
    let start = getrandom::u32().unwrap_or_default() as usize % items.len().max(1);
    items.rotate_left(start);
    items
}

/// Takes endpoints from each network in turn. `connected` are the hosts whose tunnels work.
pub(super) fn choose<'a>(
    app: &'a App,
    inventory: &'a Inventory,
    connected: &[&HostId],
    findings: &[Finding],
    coverage: &mut Coverage,
) -> Vec<Subject<'a>> {
    let mut candidates = Vec::new();
    for network in rotated(inventory.networks.iter().collect()) {
        let usable = usable_endpoints(inventory, network, findings, coverage);
        candidates.extend(rotated(usable).into_iter().enumerate().map(|(turn, endpoint)| (turn, network, endpoint)));
    }
    candidates.sort_by_key(|(turn, ..)| *turn);

    let mut subjects = Vec::new();
    for (turn, network, endpoint) in candidates {
        if turn >= MAX_PER_NETWORK || subjects.len() == MAX_SUBJECTS {
            coverage.skip(&endpoint.name, coverage::NOT_SAMPLED);
            continue;
        }
        let Some(mut subject) = Subject::open(app, inventory, network, endpoint) else {
            coverage.skip(&endpoint.name, "starting or stopping");
            continue;
        };
        if turn == 0 && network.settings.driver.has_stored_peers() {
            subject.peers = one_per_host(network, connected);
        }
        subjects.push(subject);
    }

    // Keep the findings the same from one run to the next.
    subjects.sort_by_key(|subject| (&subject.network.name, &subject.endpoint.name));
    subjects
}

/// Returns the network's local endpoints, except those whose probes would only repeat one of `findings`.
fn usable_endpoints<'a>(
    inventory: &Inventory,
    network: &'a NetworkView,
    findings: &[Finding],
    coverage: &mut Coverage,
) -> Vec<&'a EndpointView> {
    for kept in &network.kept_addresses {
        if let Some(name) = &kept.name
            && kept.host.is_none()
            && kept.reason != KeptFor::Finished
        {
            coverage.skip(name, "not running");
        }
    }

    let local: Vec<_> = network.endpoints.iter().filter(|endpoint| endpoint.host == inventory.this).collect();
    if local.is_empty() {
        coverage.skip(format!("network {}", network.name), "no running container on this host");
    }

    let mut usable = Vec::new();
    for endpoint in local {
        if findings.iter().any(|finding| concerns(finding, network, endpoint)) {
            coverage.skip(&endpoint.name, coverage::OTHER_PROBLEM);
        } else {
            usable.push(endpoint);
        }
    }
    usable
}

fn concerns(finding: &Finding, network: &NetworkView, endpoint: &EndpointView) -> bool {
    // A stopped DNS server prevents only the lookups, which `try_promises` skips.
    if finding.code.is_warning() || finding.code == FindingCode::DnsNotRunning {
        return false;
    }
    match finding.object {
        model::Subject::Network | model::Subject::Overlay => finding.name == network.name,
        model::Subject::Parent => finding.name == network.parent,
        model::Subject::Endpoint => finding.name == endpoint.name,
        // The host's tables serve all networks that use their feature.
        model::Subject::Host => match finding.code {
            FindingCode::OverlayFilterMissing => network.settings.driver.is_overlay(),
            FindingCode::ConfigurationDrift => {
                network.settings.driver.is_overlay() || !network.host_addresses.is_empty()
            }
            FindingCode::PolicyNotEnforced => endpoint.policy.is_some(),
            _ => false,
        },
        _ => false,
    }
}

/// Returns the oldest endpoint of each of `hosts`, which is the least likely to be starting or stopping.
fn one_per_host<'a>(network: &'a NetworkView, hosts: &[&HostId]) -> Vec<&'a EndpointView> {
    let mut remote: Vec<_> = network.endpoints.iter().filter(|endpoint| hosts.contains(&&endpoint.host)).collect();
    remote.sort_by_key(|endpoint| endpoint.created);

    let mut seen = BTreeSet::new();
    let mut chosen = Vec::new();
    for endpoint in remote {
        if seen.insert(&endpoint.host) {
            chosen.push(endpoint);
        }
    }
    chosen
}
