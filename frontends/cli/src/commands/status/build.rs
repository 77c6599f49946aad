//! Arranges the topology as a tree, with each problem on the entry that it concerns.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::view::{self, HostState, MemberView};
use model::{EndpointId, HostId, NetworkId, Subject};
use topology::{Endpoint, Finding, Host, Interface, Network, Topology};

use super::tree::{Kind, Node, Problem};
use super::{features, pool};
use crate::output;
use crate::output::style::{Line, Tone};

/// The subjects that the tree has entries for.
const PLACED: [Subject; 6] =
    [Subject::Network, Subject::Overlay, Subject::Pool, Subject::Endpoint, Subject::Parent, Subject::Store];
/// Maximum number of hosts that are named as having reported a problem.
const MAX_REPORTERS: usize = 3;

/// Returns the roots: the store if it has problems, this host, the other hosts, and whatever belongs to no host.
pub(super) fn build(topology: &Topology, members: &[MemberView]) -> Vec<Node> {
    let mut builder = Builder::new(topology);
    let mut roots = Vec::new();

    let mut store = Node::new(Kind::Section, "Store");
    store.problems = topology.store.findings.iter().map(|finding| builder.problem(finding, None)).collect();
    if !store.problems.is_empty() {
        roots.push(store);
    }

    let (local, others): (Vec<&Host>, Vec<&Host>) = topology.hosts.iter().partition(|host| host.this);
    for host in local.into_iter().chain(others) {
        roots.push(builder.host(host));
    }

    let mut unused = Node::new(Kind::Section, "Unused networks");
    unused.children = topology
        .networks
        .iter()
        .filter(|network| !builder.shown.contains(&network.id))
        .map(|network| builder.network(network))
        .collect();

    let mut agents = Node::new(Kind::Section, "Other gossip members");
    for member in members {
        if topology.hosts.iter().any(|host| host.name == member.name) {
            continue;
        }
        let mut node = Node::new(Kind::Member, &member.name);
        node.detail(Tone::Dim, format!("{} {}", member.address, member.status));
        agents.children.push(node);
    }
    roots.extend([unused, agents].into_iter().filter(|section| !section.children.is_empty()));
    roots
}

/// Lists this host's problems when there is no topology to place them in.
pub(super) fn unplaced(findings: &[view::Finding]) -> Vec<Node> {
    if findings.is_empty() {
        return Vec::new();
    }

    let mut node = Node::new(Kind::Section, "This host");
    for view::Finding { code, object, name, problem, hint } in findings {
        let text = format!("{} {name}: {problem} [{code}]", output::object_name(object.as_str()));
        node.problems.push(Problem { text, hint: hint.clone() });
    }
    vec![node]
}

struct Builder<'a> {
    topology: &'a Topology,
    names: BTreeMap<&'a HostId, &'a str>,
    endpoints: BTreeMap<(&'a HostId, &'a NetworkId), Vec<&'a Endpoint>>,
    /// The addresses of each network's endpoints on all hosts.
    addresses: BTreeMap<&'a NetworkId, Vec<IpAddr>>,
    /// The endpoints that have a row in the table of services.
    listed: BTreeSet<&'a EndpointId>,
    /// The networks that appear under a host.
    shown: BTreeSet<&'a NetworkId>,
}

impl<'a> Builder<'a> {
    fn new(topology: &'a Topology) -> Self {
        let names = topology.hosts.iter().map(|host| (&host.id, host.name.as_str())).collect();
        let listed = topology.services.iter().filter_map(|service| service.endpoint.as_ref()).collect();
        let mut builder = Self {
            topology,
            names,
            listed,
            endpoints: BTreeMap::new(),
            addresses: BTreeMap::new(),
            shown: BTreeSet::new(),
        };

        for endpoint in &topology.endpoints {
            builder.endpoints.entry((&endpoint.host, &endpoint.network)).or_default().push(endpoint);
            let addresses = endpoint.addresses.iter().map(|address| address.addr());
            builder.addresses.entry(&endpoint.network).or_default().extend(addresses);
        }
        builder
    }

    fn host(&mut self, host: &'a Host) -> Node {
        let mut node = Node::new(Kind::Host, &host.name);
        node.is_local = host.this;
        node.is_checked = host.this || (!self.topology.redacted && host.state == HostState::Alive);
        node.has_warning = self.topology.warnings.iter().any(|warning| warning.reported_by.contains(&host.id));
        node.partial.clone_from(&host.unavailable);

        if let Some(address) = host.address {
            node.detail(Tone::Dim, address.to_string());
        }
        match host.state {
            HostState::Alive => {}
            HostState::Unknown => node.detail(Tone::Warning, "not connected to the store"),
            HostState::Failed => node.detail(Tone::Bad, "down"),
            HostState::Stopped => node.detail(Tone::Dim, "shut down"),
        }
        if host.this && self.topology.clustered {
            node.detail(Tone::Dim, "this host");
        }

        node.problems = host.findings.iter().map(|finding| self.problem(finding, Some(host))).collect();

        let mut interfaces: BTreeMap<&str, Node> = host
            .interfaces
            .iter()
            .map(|interface| (interface.name.as_str(), self.interface(host, interface)))
            .collect();
        for network in &self.topology.networks {
            self.add_network(host, network, &mut interfaces, &mut node);
        }
        node.children.splice(..0, nest(interfaces, &host.interfaces));
        node
    }

    fn interface(&self, host: &Host, interface: &Interface) -> Node {
        let mut node = Node::new(Kind::Interface, &interface.name);
        if let Some(id) = interface.vlan {
            node.detail(Tone::Plain, format!("VLAN {id}"));
        } else if !matches!(interface.kind.as_str(), "physical" | "veth") {
            node.detail(Tone::Plain, interface.kind.as_str());
        }
        if !interface.up {
            node.detail(Tone::Warning, "down");
        } else if !interface.carrier {
            node.detail(Tone::Warning, "no carrier");
        }
        for subnet in &interface.subnets {
            node.detail(Tone::Dim, subnet.to_string());
        }
        node.detail(Tone::Dim, format!("MTU {}", interface.mtu));

        node.problems = interface.findings.iter().map(|finding| self.problem(finding, Some(host))).collect();
        node
    }

    /// Adds `network` below its interface, or else below `root`, if `host` uses it or has a problem with it.
    fn add_network(
        &mut self,
        host: &'a Host,
        network: &'a Network,
        interfaces: &mut BTreeMap<&'a str, Node>,
        root: &mut Node,
    ) {
        let findings: Vec<&Finding> = network
            .findings
            .iter()
            .filter(|finding| finding.reported_by.contains(&host.id) || (finding.reported_by.is_empty() && host.this))
            .collect();
        let attachment = network.hosts.iter().find(|attachment| attachment.host == host.id);
        if attachment.is_none() && findings.is_empty() {
            return;
        }
        self.shown.insert(&network.id);

        let parent = match attachment.map_or(&network.parent, |attachment| &attachment.interface) {
            Some(name) => interfaces.entry(name).or_insert_with(|| Node::new(Kind::Interface, name)),
            None => root,
        };
        let mut node = self.network(network);
        node.problems = findings.into_iter().map(|finding| self.problem(finding, None)).collect();

        features::add_host_details(&mut node, network, &host.id);
        let endpoints = self.endpoints.get(&(&host.id, &network.id)).map(Vec::as_slice).unwrap_or_default();
        let address_width = endpoints
            .iter()
            .filter_map(|endpoint| endpoint.addresses.first())
            .map(|address| address.addr().to_string().len())
            .max()
            .unwrap_or(0);
        node.children = endpoints.iter().map(|endpoint| self.container(endpoint, network, address_width)).collect();
        parent.children.push(node);
    }

    fn network(&self, network: &Network) -> Node {
        let mut node = Node::new(Kind::Network, &network.name);
        let mut description = network.driver.to_string();
        if network.encrypted {
            description.push_str(", encrypted");
        }
        if network.internal {
            description.push_str(", internal");
        }
        if network.dhcp {
            description.push_str(", DHCP");
        }
        node.detail(Tone::Plain, description);

        let addresses = self.addresses.get(&network.id).map(Vec::as_slice).unwrap_or_default();
        node.details.extend(network.subnets.iter().map(|subnet| pool::usage(network, subnet, addresses)));
        features::add_network_details(&mut node, network);
        node
    }

    fn container(&self, endpoint: &Endpoint, network: &Network, address_width: usize) -> Node {
        let mut node = Node::new(Kind::Container, &endpoint.name);
        node.is_listed = self.listed.contains(&endpoint.id) && features::is_plain(endpoint, network);
        let addresses = endpoint.addresses.iter().map(|address| Line::new(Tone::Plain, address.addr().to_string()));
        node.details.extend(addresses.map(|address| address.pad(address_width)));
        if endpoint.stopped {
            node.detail(Tone::Dim, "stopped");
        } else if endpoint.not_ready {
            node.detail(Tone::Warning, "not ready");
        }
        features::add_names(&mut node, endpoint);
        if let Some(runtime) = endpoint.runtime {
            node.detail(Tone::Dim, runtime.to_string());
        }
        for ports in &endpoint.published {
            node.detail(Tone::Dim, ports.to_string());
        }
        features::add_endpoint_details(&mut node, endpoint);

        node.problems = endpoint.findings.iter().map(|finding| self.problem(finding, None)).collect();
        node
    }

    /// Describes a finding. If it is shown on a `host` and comes from other hosts, also names those.
    fn problem(&self, finding: &Finding, host: Option<&Host>) -> Problem {
        let Finding { code, object, name, problem, hint, reported_by } = finding;
        // The daemon withholds its messages from unprivileged users, but the code's description is public.
        let (problem, hint) = if self.topology.redacted {
            (code.summary(), Some(code.fix().to_owned()))
        } else {
            (problem.as_str(), hint.clone())
        };

        let is_placed = match host {
            Some(host) => host.name == *name || host.interfaces.iter().any(|own| own.name == *name),
            None => PLACED.contains(object),
        };
        let is_obvious = is_placed || (!self.topology.redacted && problem.contains(name.as_str()));
        let description = if is_obvious || name.is_empty() {
            problem.to_owned()
        } else {
            format!("{} {name}: {problem}", output::object_name(object.as_str()))
        };

        let others: Vec<&str> = match host {
            Some(host) => {
                reported_by.iter().filter(|id| **id != host.id).filter_map(|id| self.names.get(id).copied()).collect()
            }
            None => Vec::new(),
        };
        let source = match others.len() {
            0 => String::new(),
            1..=MAX_REPORTERS => format!(" (reported by {})", others.join(", ")),
            number => format!(" (reported by {number} hosts)"),
        };
        Problem { text: format!("{description}{source} [{code}]"), hint }
    }
}

/// Moves VLANs below their lower interfaces, and ports below their bonds or bridges. Returns the top-level nodes.
fn nest(mut nodes: BTreeMap<&str, Node>, interfaces: &[Interface]) -> Vec<Node> {
    fn owner(interface: &Interface) -> Option<&str> {
        interface.lower.as_deref().or(interface.master.as_deref())
    }

    // Removing each node as it is placed also ends the recursion if a remote host reports a cycle.
    fn take(nodes: &mut BTreeMap<&str, Node>, name: &str, interfaces: &[Interface]) -> Option<Node> {
        let mut node = nodes.remove(name)?;
        let mut below: Vec<&Interface> = interfaces.iter().filter(|other| owner(other) == Some(name)).collect();
        below.sort_by_key(|other| other.vlan);
        for other in below {
            if let Some(child) = take(nodes, &other.name, interfaces) {
                node.children.push(child);
            }
        }
        Some(node)
    }

    let owned = interfaces.iter().filter(|interface| owner(interface).is_some_and(|owner| nodes.contains_key(owner)));
    let owned: BTreeSet<&str> = owned.map(|interface| interface.name.as_str()).collect();
    let (top, rest): (Vec<&str>, Vec<&str>) = nodes.keys().copied().partition(|name| !owned.contains(name));

    let mut roots = Vec::new();
    for name in top.iter().chain(&rest) {
        if let Some(root) = take(&mut nodes, name, interfaces) {
            roots.push(root);
        }
    }
    // Unused NICs go last, so that they are the ones to be folded.
    roots.sort_by_key(|root| root.children.is_empty());
    roots
}
