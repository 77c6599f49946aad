//! Messages from the daemon to the DNS server (`trunkline dns`).
//!
//! Each packet contains one JSON value and may carry socket file descriptors.

use crate::{EndpointId, NamespaceId};
use serde::{Deserialize, Serialize};
use std::net::{IpAddr, SocketAddr};

/// The DNS data for an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsEndpoint {
    /// Endpoint ID.
    pub id: EndpointId,
    /// Endpoint name. It is unique within the network, although two names may differ only in case.
    pub name: String,
    /// Additional DNS names. Several endpoints can share an alias.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// Network name.
    pub network: String,
    /// IP addresses.
    pub addresses: Vec<IpAddr>,
    /// Whether the network is internal (has no external connectivity).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
    /// Namespace of a local endpoint. A client can resolve names on every network that its namespace is attached to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<NamespaceId>,
}

/// An address on which the DNS server accepts queries.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct DnsListener {
    /// The network served, or `None` for a host address that serves the host and its LAN.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// Whether the network is internal, in which case external names are not resolved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub internal: bool,
    /// The socket's namespace, which changes if the network's namespace is re-created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<NamespaceId>,
    /// The address, for UDP and for TCP.
    pub address: SocketAddr,
}

/// An update sent to the DNS server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DnsUpdate {
    /// An endpoint was added or changed.
    Endpoint(DnsEndpoint),
    /// An endpoint was removed.
    EndpointGone(EndpointId),
    /// A listener was added. Its UDP and TCP sockets are attached unless the DNS server already has them.
    Listener(DnsListener),
    /// A listener was removed, and its sockets must be closed.
    ListenerGone(DnsListener),
    /// The initial snapshot is complete. The DNS server must drop any older entries that were not sent again.
    Complete,
}
