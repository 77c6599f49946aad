//! Finds endpoints by their properties, so that an attach does not have to scan all of them.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ledger::Holder;
use model::{Endpoint, EndpointId, MacAddr, Name, SandboxId};
use plan::LinkTag;

/// A property of an endpoint. Endpoints on different networks can have the same one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Name(Name),
    Mac(MacAddr),
    /// An address on the endpoint's network.
    Address(IpAddr),
    /// An address on the egress bridge.
    EgressAddress(IpAddr),
    /// The container name that is part of the endpoint's identity. See [`Holder`].
    Identity(Name),
    /// The container ID of the endpoint's owner.
    Owner(String),
    Sandbox(SandboxId),
    /// The ID of the user who owns a rootless container.
    User(u32),
    /// The tag of one of the endpoint's interfaces.
    Tag(LinkTag),
    /// The endpoint uses the egress bridge.
    Egress,
    /// The endpoint publishes ports.
    Publishes,
}

/// Returns the keys of an endpoint on another host, which are those that must be unique across hosts.
pub(super) fn remote_keys(endpoint: &Endpoint) -> Vec<Key> {
    let mut keys = vec![Key::Name(endpoint.name.clone())];
    if let Some(mac) = endpoint.ep_iface.mac {
        keys.push(Key::Mac(mac));
    }
    keys
}

/// Returns the keys of an endpoint on this host.
pub(super) fn local_keys(endpoint: &Endpoint) -> Vec<Key> {
    let mut keys = remote_keys(endpoint);
    keys.extend(endpoint.ep_iface.addresses().map(|address| Key::Address(address.addr())));
    keys.extend(endpoint.egress.iter().map(|address| Key::EgressAddress(address.addr())));

    if let Some(name) = Holder::of(endpoint).container.name {
        keys.push(Key::Identity(name));
    }
    if let Some(owner) = &endpoint.owner {
        keys.push(Key::Owner(owner.container.clone()));
    }
    if let Some(sandbox) = &endpoint.attachment.sandbox {
        keys.push(Key::Sandbox(sandbox.clone()));
    }
    if endpoint.container.rootless
        && let Some(user) = endpoint.attachment.namespace.user
    {
        keys.push(Key::User(user));
    }

    keys.push(Key::Tag(LinkTag::of(endpoint.id.as_str())));
    if !endpoint.egress.is_empty() {
        keys.extend([Key::Egress, Key::Tag(plan::overlay::egress_tag(endpoint))]);
    }
    if endpoint.publishes_on_host() {
        keys.push(Key::Publishes);
    }
    keys
}

/// Maps keys to endpoint IDs. The ID is optional only so that a range can start before the first one.
#[derive(Debug, Clone, Default)]
pub(super) struct Index(BTreeSet<(Key, Option<EndpointId>)>);

impl Index {
    pub(super) fn insert(&mut self, id: &EndpointId, keys: Vec<Key>) {
        self.0.extend(keys.into_iter().map(|key| (key, Some(id.clone()))));
    }

    pub(super) fn remove(&mut self, id: &EndpointId, keys: Vec<Key>) {
        for key in keys {
            self.0.remove(&(key, Some(id.clone())));
        }
    }

    /// Returns the endpoints that have `key`, ordered by ID.
    pub(super) fn get(&self, key: Key) -> impl Iterator<Item = &EndpointId> {
        let entries = self.0.range((key.clone(), None)..).take_while(move |(other, _)| *other == key);
        entries.filter_map(|(_, id)| id.as_ref())
    }
}
