//! The rules for which names each client can resolve, and whose queries are forwarded.

use std::collections::BTreeSet;
use std::net::IpAddr;

use model::dns::{Availability, DnsEndpoint};
use model::{Resolver, Timestamp};

use crate::{Domain, Table, reverse};

/// The namespace that Kubernetes and Nomad use if none is specified.
const DEFAULT_NAMESPACE: &str = "default";

/// The client that sent a DNS query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client<'a> {
    /// The host or a device on its LAN. Its queries are never forwarded.
    External,
    /// An endpoint on a Trunkline network.
    Endpoint {
        /// Name of the network on which the query arrived.
        network: &'a str,
        /// Source address of the query.
        address: IpAddr,
        /// Whether the network is internal (has no egress).
        internal: bool,
    },
}

/// The result of looking up a name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// The name has these addresses.
    Addresses(Vec<IpAddr>),
    /// The name is an alias of this other name, which has these addresses.
    Alias(String, Vec<IpAddr>),
    /// A reverse lookup found these names.
    Names(Vec<String>),
    /// No server has the name.
    NxDomain,
    /// A container could have the name, but none does. The site's own DNS servers may have it.
    Unused {
        /// Whether containers have names below it, in which case NXDOMAIN would be wrong (RFC 8020).
        has_subdomains: bool,
    },
    /// The name has nothing to do with containers.
    Foreign,
}

/// Whether a client's queries may be forwarded upstream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forwarding {
    Allowed,
    /// Only once a TCP handshake has proved that the client owns its source address.
    OverTcp,
    Denied,
}

/// The projects that have a name, from a client's point of view.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Holders {
    pub(crate) has_own: bool,
    pub(crate) has_foreign: bool,
}

/// The part of a [`Table`] that one client can see.
pub(crate) struct Scope<'a> {
    table: &'a Table,
    client: Client<'a>,
    /// The endpoints of the client's sandbox, starting with the one that sent the query. Empty if it is unknown.
    own: Vec<&'a DnsEndpoint>,
}

impl<'a> Scope<'a> {
    pub(crate) fn new(table: &'a Table, client: Client<'a>) -> Self {
        let sender = match client {
            Client::Endpoint { network, address, .. } => table.sender(network, address),
            Client::External => None,
        };
        let own = sender.map(|sender| table.siblings(sender).collect()).unwrap_or_default();
        Self { table, client, own }
    }

    /// Decides whether to forward. A container without egress could exfiltrate data through DNS, so it must not be
    /// able to pose as a peer that has egress, or as an unknown client.
    pub(crate) fn forwarding(&self) -> Forwarding {
        // An open resolver could be abused to attack third parties.
        let Client::Endpoint { network, internal, .. } = self.client else { return Forwarding::Denied };
        let Some(sender) = self.own.first() else {
            let is_denied = internal || self.table.has_restricted(network);
            return if is_denied { Forwarding::Denied } else { Forwarding::Allowed };
        };

        if !internal && !has_no_upstreams(sender) {
            return Forwarding::Allowed;
        }
        if self.own.iter().all(|endpoint| endpoint.internal || has_no_upstreams(endpoint)) {
            return Forwarding::Denied;
        }

        let is_verified = sender.local.as_ref().is_some_and(|local| local.verified);
        if is_verified { Forwarding::Allowed } else { Forwarding::OverTcp }
    }

    /// Looks up `name`, which must be lowercase and have no trailing dot.
    pub(crate) fn find(&self, name: &str, domain: &Domain) -> Lookup {
        if self.is_reserved(name) {
            return Lookup::NxDomain;
        }

        let short = name.strip_suffix(Resolver::SEARCH_DOMAIN).and_then(|short| short.strip_suffix('.'));
        let Some(short) = short else { return self.find_absolute(name, domain) };

        match self.find_absolute(short, domain) {
            // With a CNAME record, a query for the container's missing IP family still gets a nonempty answer. Without
            // one, glibc would go on to the next search domain (`__res_context_search` in resolv/res_query.c).
            Lookup::Addresses(addresses) => Lookup::Alias(short.to_owned(), addresses),
            _ => Lookup::NxDomain,
        }
    }

    /// Returns the containers that have the short `name` in the project of a Podman client, even if they are stopped.
    pub(crate) fn members_called(&self, name: &str) -> &'a [String] {
        let mut own = self.own.iter().filter_map(|endpoint| endpoint.local.as_ref());
        own.find_map(|local| local.project_names.get(name)).map_or(&[], Vec::as_slice)
    }

    /// Returns whether `name` means a member of the client's project that is not among the endpoints that it sees.
    fn is_reserved(&self, name: &str) -> bool {
        let short = self.without_search_domain(name).unwrap_or(name);
        if self.members_called(short).is_empty() {
            return false;
        }
        // Resolvers also try `db.home.arpa`. That can be a device, unless the router has it from another project.
        let holders = self.holders(short);
        !holders.has_own && (holders.has_foreign || short == name)
    }

    fn find_absolute(&self, name: &str, domain: &Domain) -> Lookup {
        if let Some(address) = reverse::address(name) {
            let names: Vec<String> = self
                .table
                .with_address(address)
                .filter(|endpoint| self.sees(endpoint))
                .map(|endpoint| self.reverse_name(endpoint, domain))
                .collect();
            return if names.is_empty() { Lookup::Foreign } else { Lookup::Names(names) };
        }

        let Some(inner) = domain.strip(name) else {
            let qualified = self.split(name).and_then(|(own, network)| self.addresses(own, Some(network), false));
            return qualified.or_else(|| self.addresses(name, None, false)).unwrap_or(Lookup::Foreign);
        };

        let unused = Lookup::Unused { has_subdomains: inner.is_empty() || self.sees_network(inner) };
        match self.split(inner) {
            // `NAME.NETWORK.DOMAIN` matches only members of that network, whatever other containers are called.
            Some((own, network)) => self.addresses(own, Some(network), true).unwrap_or(unused),
            None if !inner.contains('.') || self.sees_network(inner) => {
                self.addresses(inner, None, false).unwrap_or(unused)
            }
            // Other services may share the domain. For example, Google Cloud uses metadata.google.internal.
            None => self.addresses(name, None, false).unwrap_or(Lookup::Foreign),
        }
    }

    /// Returns whether `name` is the full name of any container, including those that the client cannot see.
    pub(crate) fn is_taken(&self, name: &str, domain: &Domain) -> bool {
        let Some(inner) = domain.strip(name) else { return false };
        splits(inner).any(|(own, network)| {
            self.table.with_name(own).any(|endpoint| endpoint.network.eq_ignore_ascii_case(network))
        })
    }

    /// Splits `NAME.NETWORK` at the longest suffix that is a visible network. Both parts may contain dots.
    fn split<'n>(&self, name: &'n str) -> Option<(&'n str, &'n str)> {
        splits(name).find(|(_, network)| self.sees_network(network))
    }

    /// Looks up `name` or, like Docker Swarm, `tasks.NAME`, which has a service's replicas on all hosts.
    fn addresses(&self, name: &str, network: Option<&str>, fully_qualified: bool) -> Option<Lookup> {
        let find = |name, all_hosts| self.endpoint_addresses(name, network, fully_qualified, all_hosts);
        find(name, false).or_else(|| find(name.strip_prefix("tasks.")?, true))
    }

    /// Returns the addresses of the visible endpoints called `name`, optionally only on `network`. Restricted names,
    /// and names that end in a namespace, match only if the query was `fully_qualified`.
    fn endpoint_addresses(
        &self,
        name: &str,
        network: Option<&str>,
        fully_qualified: bool,
        all_hosts: bool,
    ) -> Option<Lookup> {
        let mut all = self.endpoints_called(name, network, fully_qualified);
        all.retain(|endpoint| !endpoint.rootless || self.shares_namespace(endpoint));
        let in_own_namespace = all.iter().copied().filter(|endpoint| self.shares_namespace(endpoint));
        if let Some(found) = collect_addresses(self.nearest(name, in_own_namespace.collect(), all_hosts).into_iter()) {
            return Some(found);
        }

        if fully_qualified && let Some((name, namespace)) = name.rsplit_once('.') {
            let mut endpoints = self.endpoints_called(name, network, fully_qualified);
            endpoints.retain(|endpoint| is_in_namespace(endpoint, namespace));
            if endpoints.iter().any(|endpoint| !endpoint.rootless) {
                endpoints.retain(|endpoint| !endpoint.rootless);
            }
            if let Some(found) = collect_addresses(endpoints.into_iter()) {
                return Some(found);
            }
        }

        // A pod or job never gets another namespace's service in place of its own, even while its own is down.
        let is_ambiguous = all.windows(2).any(|pair| pair[0].namespace != pair[1].namespace);
        if is_ambiguous || self.namespace().is_some() {
            return None;
        }
        collect_addresses(all.into_iter())
    }

    /// Selects the `endpoints` that the client means by `name`: those in its own project, else those on its other
    /// networks, else one service on a LAN, where unrelated projects meet. With `all_hosts`, projects of one name on
    /// different hosts of a LAN count as one.
    fn nearest(&self, name: &str, mut endpoints: Vec<&'a DnsEndpoint>, all_hosts: bool) -> Vec<&'a DnsEndpoint> {
        endpoints.retain(|endpoint| !endpoint.addresses.is_empty());
        let distance = |endpoint: &DnsEndpoint| {
            (!self.shares_project(endpoint), endpoint.mdns.is_some(), !all_hosts && !self.is_own(endpoint))
        };
        let least = endpoints.iter().map(|endpoint| distance(endpoint)).min();
        endpoints.retain(|endpoint| Some(distance(endpoint)) == least);

        if let Some(first) = endpoints.iter().filter_map(|endpoint| LanClaim::of(endpoint, name)).min() {
            let is_replica = |claim: LanClaim<'_>| {
                claim.owner == first.owner || (all_hosts && claim.project.is_some() && claim.project == first.project)
            };
            endpoints.retain(|endpoint| LanClaim::of(endpoint, name).is_some_and(is_replica));
        }
        endpoints
    }

    /// Returns whether the client's own project has a visible endpoint called `name`, and whether others do.
    pub(crate) fn holders(&self, name: &str) -> Holders {
        let found = self.endpoints_called(name, None, false);
        let own = found.iter().filter(|endpoint| self.is_own(endpoint)).count();
        Holders { has_own: own > 0, has_foreign: own < found.len() }
    }

    /// Returns whether `endpoint` is certain to be in the client's project. Compose names a project after its folder,
    /// so two hosts on a LAN can have unrelated ones called `docker`. An overlay is shared on purpose.
    fn is_own(&self, endpoint: &DnsEndpoint) -> bool {
        self.shares_project(endpoint) && (endpoint.local.is_some() || endpoint.mdns.is_none())
    }

    fn shares_project(&self, endpoint: &DnsEndpoint) -> bool {
        // A rootless container has no labels, so its user stands for its project.
        if endpoint.rootless {
            return self.shares_namespace(endpoint);
        }
        if endpoint.project.is_some() {
            return self.own.iter().any(|own| own.project == endpoint.project);
        }
        // Podman reveals the labels only after the start. The first alias is the container's name.
        let name = endpoint.aliases.first().filter(|_| endpoint.local.is_some());
        name.is_some_and(|name| self.members_called(&name.to_ascii_lowercase()).contains(name))
    }

    /// Returns `name` without a search domain of the client, if it has one.
    pub(crate) fn without_search_domain<'n>(&self, name: &'n str) -> Option<&'n str> {
        let (short, domain) = name.split_once('.')?;
        let mut leased = self.own.iter().flat_map(|own| &own.local).flat_map(|local| &local.lease.search);
        let is_searched = domain == Resolver::SEARCH_DOMAIN || leased.any(|other| other.eq_ignore_ascii_case(domain));
        is_searched.then_some(short)
    }

    /// Returns the visible endpoints called `name`, in all namespaces.
    fn endpoints_called(&self, name: &str, network: Option<&str>, fully_qualified: bool) -> Vec<&'a DnsEndpoint> {
        self.table
            .with_name(name)
            .filter(|endpoint| self.sees(endpoint))
            .filter(|endpoint| network.is_none_or(|network| endpoint.network.eq_ignore_ascii_case(network)))
            .filter(|endpoint| {
                fully_qualified || !endpoint.restricted.iter().any(|other| other.eq_ignore_ascii_case(name))
            })
            .collect()
    }

    /// Returns the name for a reverse lookup of `endpoint`. It leads back to that endpoint alone, and is the same for
    /// every client, because clustered software uses it to identify its peers.
    fn reverse_name(&self, endpoint: &DnsEndpoint, domain: &Domain) -> String {
        let is_rival = |other: &DnsEndpoint| {
            other.id != endpoint.id && other.network == endpoint.network && other.namespace == endpoint.namespace
        };
        let is_unique = |alias: &&String| !self.table.with_name(&alias.to_ascii_lowercase()).any(is_rival);
        // Prefer an alias, because container runtimes name their endpoints with opaque IDs.
        let name = endpoint.aliases.iter().find(is_unique).unwrap_or(&endpoint.name);

        let network = &endpoint.network;
        match &endpoint.namespace {
            Some(namespace) => format!("{name}.{namespace}.{network}.{domain}"),
            None => format!("{name}.{network}.{domain}"),
        }
    }

    /// Returns the client's Kubernetes or Nomad namespace.
    fn namespace(&self) -> Option<&str> {
        self.own.first()?.namespace.as_deref()
    }

    /// Returns whether `endpoint` is in the client's namespace or in none. Other clients count as being in `default`.
    fn shares_namespace(&self, endpoint: &DnsEndpoint) -> bool {
        let Some(namespace) = &endpoint.namespace else { return true };
        // A user can have the name of a Kubernetes or Nomad namespace.
        let is_rootless = self.own.first().is_some_and(|own| own.rootless);
        endpoint.rootless == is_rootless && namespace == self.namespace().unwrap_or(DEFAULT_NAMESPACE)
    }

    fn sees(&self, endpoint: &DnsEndpoint) -> bool {
        match self.client {
            Client::External => !endpoint.hidden,
            Client::Endpoint { .. } => self.attached_networks().any(|network| network == endpoint.network),
        }
    }

    /// Returns whether the client can see a network. All other networks must be indistinguishable from missing ones.
    fn sees_network(&self, lowercase: &str) -> bool {
        match self.client {
            Client::External => self.table.any_on(lowercase).is_some_and(|endpoint| self.sees(endpoint)),
            Client::Endpoint { .. } => self.attached_networks().any(|name| name.eq_ignore_ascii_case(lowercase)),
        }
    }

    fn attached_networks(&self) -> impl Iterator<Item = &str> {
        let arrival = match self.client {
            Client::Endpoint { network, .. } => Some(network),
            Client::External => None,
        };
        arrival.into_iter().chain(self.own.iter().map(|endpoint| endpoint.network.as_str()))
    }
}

/// An endpoint's claim to a name on a LAN. The least one wins, so that `NAME` and `NAME.local` agree.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LanClaim<'a> {
    is_host_down: bool,
    lacks_local_name: bool,
    created: Timestamp,
    owner: &'a str,
    project: Option<&'a str>,
}

impl<'a> LanClaim<'a> {
    fn of(endpoint: &'a DnsEndpoint, name: &str) -> Option<Self> {
        let mdns = endpoint.mdns.as_ref()?;
        let wanted = mdns.names.iter().find(|wanted| wanted.label == name)?;
        Some(Self {
            is_host_down: endpoint.availability == Availability::HostDown,
            lacks_local_name: !mdns.held.contains(&wanted.label),
            created: mdns.created,
            owner: &wanted.owner,
            project: endpoint.project.as_deref(),
        })
    }
}

/// Returns whether a policy denies `endpoint` all upstream servers.
fn has_no_upstreams(endpoint: &DnsEndpoint) -> bool {
    endpoint.upstreams().is_some_and(<[_]>::is_empty)
}

fn is_in_namespace(endpoint: &DnsEndpoint, namespace: &str) -> bool {
    endpoint.namespace.as_ref().is_some_and(|own| own.eq_ignore_ascii_case(namespace))
}

/// Returns the addresses of the most available `endpoints` without duplicates, or `None` if they have none.
///
/// Availability only selects among answers, so a wrong health check or failure detection never removes a name.
fn collect_addresses<'e>(endpoints: impl Iterator<Item = &'e DnsEndpoint>) -> Option<Lookup> {
    let endpoints: Vec<&DnsEndpoint> = endpoints.filter(|endpoint| !endpoint.addresses.is_empty()).collect();
    let best = endpoints.iter().map(|endpoint| endpoint.availability).min()?;
    let chosen = endpoints.into_iter().filter(|endpoint| endpoint.availability == best);
    let found: BTreeSet<IpAddr> = chosen.flat_map(|endpoint| endpoint.addresses.iter().copied()).collect();
    Some(Lookup::Addresses(found.into_iter().collect()))
}

/// Returns every way to split `name` into two parts at a dot, from left to right.
fn splits(name: &str) -> impl Iterator<Item = (&str, &str)> {
    name.match_indices('.').map(|(at, _)| (&name[..at], &name[at + 1..]))
}
