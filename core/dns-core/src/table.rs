//! The endpoint records, indexed by name, address and sandbox.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use model::dns::DnsEndpoint;
use model::{EndpointId, NamespaceId};

type Index<K> = BTreeMap<K, BTreeSet<EndpointId>>;

/// All known endpoints.
#[derive(Debug, Clone, Default)]
pub struct Table {
    endpoints: BTreeMap<EndpointId, DnsEndpoint>,
    /// Endpoints by lowercase name, because DNS is case-insensitive (RFC 4343). A name can match several endpoints if
    /// they are on different networks, differ only in case or share an alias.
    by_name: Index<String>,
    by_address: Index<IpAddr>,
    /// Local endpoints by the additional addresses from which they can send queries.
    by_source: Index<IpAddr>,
    /// Local endpoints by network namespace.
    by_sandbox: Index<NamespaceId>,
    /// Endpoints by lowercase network name.
    by_network: Index<String>,
    /// The endpoints whose upstream servers a policy restricts, by network name.
    restricted: Index<String>,
}

impl Table {
    /// Inserts an endpoint, replacing any entry with the same ID.
    pub fn put(&mut self, endpoint: DnsEndpoint) {
        self.remove(&endpoint.id);
        self.update_indexes(&endpoint, true);
        self.endpoints.insert(endpoint.id.clone(), endpoint);
    }

    /// Removes an endpoint if it is present.
    pub fn remove(&mut self, id: &EndpointId) {
        if let Some(endpoint) = self.endpoints.remove(id) {
            self.update_indexes(&endpoint, false);
        }
    }

    fn update_indexes(&mut self, endpoint: &DnsEndpoint, present: bool) {
        let id = &endpoint.id;
        let names = std::iter::once(&endpoint.name).chain(&endpoint.aliases).map(|name| name.to_ascii_lowercase());
        update(&mut self.by_name, names, id, present);
        update(&mut self.by_address, endpoint.addresses.iter().copied(), id, present);
        update(&mut self.by_network, [endpoint.network.to_ascii_lowercase()], id, present);

        if let Some(local) = &endpoint.local {
            update(&mut self.by_source, local.sources.iter().copied(), id, present);
        }
        if let Some(sandbox) = &endpoint.sandbox {
            update(&mut self.by_sandbox, [sandbox.clone()], id, present);
        }
        if endpoint.upstreams().is_some() {
            update(&mut self.restricted, [endpoint.network.clone()], id, present);
        }
    }

    /// Returns whether the endpoint `id` is present.
    pub fn contains(&self, id: &EndpointId) -> bool {
        self.endpoints.contains_key(id)
    }

    /// Iterates over all endpoints.
    pub fn endpoints(&self) -> impl Iterator<Item = &DnsEndpoint> {
        self.endpoints.values()
    }

    /// Returns the endpoints that have `address`.
    pub fn with_address<'a>(&'a self, address: IpAddr) -> impl Iterator<Item = &'a DnsEndpoint> + use<'a> {
        self.get(&self.by_address, &address)
    }

    /// Returns the local endpoint on `network` that sends queries from `address`.
    pub fn sender(&self, network: &str, address: IpAddr) -> Option<&DnsEndpoint> {
        let mut candidates = self.with_address(address).chain(self.get(&self.by_source, &address));
        candidates.find(|endpoint| endpoint.network == network && endpoint.local.is_some())
    }

    /// Returns the local endpoints in `sandbox`.
    pub fn inside<'a>(&'a self, sandbox: &NamespaceId) -> impl Iterator<Item = &'a DnsEndpoint> + use<'a> {
        self.get(&self.by_sandbox, sandbox)
    }

    /// Returns `endpoint`, followed by the other endpoints of its sandbox.
    pub fn siblings<'a>(&'a self, endpoint: &'a DnsEndpoint) -> impl Iterator<Item = &'a DnsEndpoint> {
        let all = endpoint.sandbox.iter().flat_map(|sandbox| self.inside(sandbox));
        std::iter::once(endpoint).chain(all.filter(|other| other.id != endpoint.id))
    }

    /// Returns the endpoints that have the lowercase `name` as their name or as an alias.
    pub(crate) fn with_name<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a DnsEndpoint> + use<'a> {
        self.get(&self.by_name, name)
    }

    /// Returns whether a policy restricts the upstream servers of any endpoint on `network`.
    pub(crate) fn has_restricted(&self, network: &str) -> bool {
        self.restricted.contains_key(network)
    }

    /// Returns one endpoint of the network with the lowercase name `network`.
    pub(crate) fn any_on(&self, network: &str) -> Option<&DnsEndpoint> {
        self.get(&self.by_network, network).next()
    }

    fn get<'a, K: Ord + Borrow<Q>, Q: Ord + ?Sized>(
        &'a self,
        index: &'a Index<K>,
        key: &Q,
    ) -> Box<dyn Iterator<Item = &'a DnsEndpoint> + 'a> {
        Box::new(index.get(key).into_iter().flatten().filter_map(|id| self.endpoints.get(id)))
    }
}

/// Adds `id` to, or removes it from, the entry of each key.
fn update<K: Ord>(index: &mut Index<K>, keys: impl IntoIterator<Item = K>, id: &EndpointId, present: bool) {
    for key in keys {
        if present {
            index.entry(key).or_default().insert(id.clone());
        } else if let Some(ids) = index.get_mut(&key) {
            ids.remove(id);
            if ids.is_empty() {
                index.remove(&key);
            }
        }
    }
}
