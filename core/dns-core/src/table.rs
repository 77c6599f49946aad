//! The endpoint lookup table and the rules for which names each client can resolve.

use crate::{Domain, reverse};
use model::dns::DnsEndpoint;
use model::{EndpointId, NamespaceId};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

/// The client that sent a DNS query.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Client<'a> {
    /// The host or a device on its LAN. It can resolve names on every network, but its queries are never forwarded.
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
pub enum Lookup {
    /// The name exists and has these addresses. The list is empty if the name exists only as a parent of other names.
    Addresses(Vec<IpAddr>),
    /// A reverse lookup found these names.
    Names(Vec<String>),
    /// This server is authoritative for the name, and the name does not exist.
    NxDomain,
    /// This server is not authoritative for the name.
    NotAuthoritative,
}

/// All known endpoints, indexed by name and by address.
#[derive(Debug, Clone, Default)]
pub struct Table {
    endpoints: BTreeMap<EndpointId, DnsEndpoint>,
    /// Endpoints by lowercase name, because DNS is case-insensitive (RFC 4343). A name can match several endpoints if
    /// they are on different networks, differ only in case or share an alias.
    by_name: BTreeMap<String, BTreeSet<EndpointId>>,
    by_address: BTreeMap<IpAddr, BTreeSet<EndpointId>>,
    /// Local endpoints by network namespace.
    by_sandbox: BTreeMap<NamespaceId, BTreeSet<EndpointId>>,
    /// Endpoint counts by lowercase network name.
    networks: BTreeMap<String, usize>,
}

impl Table {
    /// Inserts an endpoint, replacing any entry with the same ID.
    pub fn put(&mut self, endpoint: DnsEndpoint) {
        self.remove(&endpoint.id);
        let id = &endpoint.id;
        for name in names(&endpoint) {
            self.by_name.entry(name).or_default().insert(id.clone());
        }
        for address in &endpoint.addresses {
            self.by_address.entry(*address).or_default().insert(id.clone());
        }
        if let Some(sandbox) = &endpoint.sandbox {
            self.by_sandbox.entry(sandbox.clone()).or_default().insert(id.clone());
        }
        *self.networks.entry(endpoint.network.to_ascii_lowercase()).or_default() += 1;
        self.endpoints.insert(id.clone(), endpoint);
    }

    /// Removes an endpoint if it is present.
    pub fn remove(&mut self, id: &EndpointId) {
        let Some(endpoint) = self.endpoints.remove(id) else { return };
        names(&endpoint).for_each(|name| remove_from_index(&mut self.by_name, &name, id));
        endpoint.addresses.iter().for_each(|address| remove_from_index(&mut self.by_address, address, id));
        endpoint.sandbox.iter().for_each(|sandbox| remove_from_index(&mut self.by_sandbox, sandbox, id));
        let network = endpoint.network.to_ascii_lowercase();
        if let Some(count) = self.networks.get_mut(&network) {
            *count -= 1;
            if *count == 0 {
                self.networks.remove(&network);
            }
        }
    }

    /// Iterates over all endpoints.
    pub fn endpoints(&self) -> impl Iterator<Item = &DnsEndpoint> {
        self.endpoints.values()
    }

    /// Looks up `name` among the endpoints visible to `client`. The name must be lowercase, with no trailing dot.
    pub fn find(&self, name: &str, client: Client<'_>, domain: &Domain) -> Lookup {
        let networks = self.visible_networks(client);
        let is_visible =
            |endpoint: &&DnsEndpoint| networks.as_ref().is_none_or(|n| n.contains(endpoint.network.as_str()));
        if let Some(address) = reverse::address(name) {
            let ids = self.by_address.get(&address).into_iter().flatten();
            let owners = ids.filter_map(|id| self.endpoints.get(id)).filter(is_visible);
            // Prefer the first alias, because container runtimes name their endpoints with opaque IDs.
            let name = |e: &DnsEndpoint| format!("{}.{}.{domain}", e.aliases.first().unwrap_or(&e.name), e.network);
            let names: Vec<String> = owners.map(name).collect();
            return if names.is_empty() { Lookup::NotAuthoritative } else { Lookup::Names(names) };
        }
        let inner = domain.strip(name);
        let short = inner.unwrap_or(name);
        let addresses: BTreeSet<IpAddr> =
            self.named(short).filter(is_visible).flat_map(|e| e.addresses.iter().copied()).collect();
        if !addresses.is_empty() {
            return Lookup::Addresses(addresses.into_iter().collect());
        }
        match inner {
            None => Lookup::NotAuthoritative,
            // These names have subdomains, and NXDOMAIN would imply that the subdomains do not exist either (RFC 8020).
            Some(inner) if inner.is_empty() || self.networks.contains_key(inner) => Lookup::Addresses(Vec::new()),
            // Other services may share the domain. For example, Google Cloud uses metadata.google.internal.
            Some(inner) => match inner.split_once('.') {
                Some(_) if !self.has_network_suffix(inner) => Lookup::NotAuthoritative,
                _ => Lookup::NxDomain,
            },
        }
    }

    /// Returns the endpoints that match `name`, which is `ENDPOINT` or `ENDPOINT.NETWORK`. Both parts may contain dots.
    fn named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a DnsEndpoint> {
        let plain = self.with_name(name);
        let of_network = splits(name).flat_map(|(own, network)| {
            self.with_name(own).filter(move |endpoint| endpoint.network.eq_ignore_ascii_case(network))
        });
        plain.chain(of_network)
    }

    fn with_name<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a DnsEndpoint> + use<'a> {
        self.by_name.get(name).into_iter().flatten().filter_map(|id| self.endpoints.get(id))
    }

    fn has_network_suffix(&self, name: &str) -> bool {
        splits(name).any(|(_, network)| self.networks.contains_key(network))
    }

    /// Returns the networks whose names `client` may resolve, or `None` if it is unrestricted.
    fn visible_networks<'a>(&'a self, client: Client<'a>) -> Option<BTreeSet<&'a str>> {
        let Client::Endpoint { network, address, .. } = client else { return None };
        let attached = self.sandbox_endpoints(network, address).map(|e| e.network.as_str());
        Some(attached.chain([network]).collect())
    }

    /// Returns whether queries from `client` may be forwarded upstream. Containers that are only on internal networks
    /// are denied, because they could exfiltrate data through DNS.
    pub(crate) fn allows_forwarding(&self, client: Client<'_>) -> bool {
        match client {
            // An open resolver could be abused to attack third parties.
            Client::External => false,
            Client::Endpoint { network, address, internal } => {
                !internal || self.sandbox_endpoints(network, address).any(|endpoint| !endpoint.internal)
            }
        }
    }

    /// Returns all endpoints of the local sandbox that has `address` on `network`.
    fn sandbox_endpoints<'a>(
        &'a self,
        network: &str,
        address: IpAddr,
    ) -> impl Iterator<Item = &'a DnsEndpoint> + use<'a> {
        let owners = self.by_address.get(&address).into_iter().flatten().filter_map(|id| self.endpoints.get(id));
        let sandbox = owners.filter(|e| e.network == network).find_map(|e| e.sandbox.as_ref());
        let ids = sandbox.and_then(|sandbox| self.by_sandbox.get(sandbox)).into_iter().flatten();
        ids.filter_map(|id| self.endpoints.get(id))
    }
}

/// Returns the endpoint's name and aliases in lowercase.
fn names(endpoint: &DnsEndpoint) -> impl Iterator<Item = String> {
    std::iter::once(&endpoint.name).chain(&endpoint.aliases).map(|name| name.to_ascii_lowercase())
}

/// Returns every way to split `name` into two parts at a dot.
fn splits(name: &str) -> impl Iterator<Item = (&str, &str)> {
    name.match_indices('.').map(|(at, _)| (&name[..at], &name[at + 1..]))
}

fn remove_from_index<K: Ord + Clone>(index: &mut BTreeMap<K, BTreeSet<EndpointId>>, key: &K, id: &EndpointId) {
    if let Some(ids) = index.get_mut(key) {
        ids.remove(id);
        if ids.is_empty() {
            index.remove(key);
        }
    }
}
