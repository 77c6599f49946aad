//! The types of objects that findings are about.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The type of object that a finding is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Subject {
    /// A host, by name or address.
    Host,
    /// The etcd of a managed cluster's voter or learner, by its host's name.
    Member,
    /// The store, by its location.
    Store,
    /// A parent interface.
    Parent,
    /// Another interface of this host.
    Link,
    /// A network.
    Network,
    /// This host's part of an overlay, by the network's name.
    Overlay,
    /// An address pool, by its network's name or its ID.
    Pool,
    /// A container's attachment to a network, by the container's name.
    Endpoint,
    /// A container that lacks an endpoint.
    Container,
    /// The bridge through which overlays reach the host's networks.
    Egress,
    /// This host's WireGuard interface, by the host's name.
    Tunnel,
    /// A DNS server.
    Dns,
    /// A network policy.
    Policy,
    /// An nftables table.
    Table,
    /// A network namespace, by its path.
    Namespace,
    /// A record in the store, by its key.
    Record,
    /// An IP address's allocation, by its key.
    Claim,
    /// An interrupted operation.
    Intent,
    /// The check itself.
    Check,
    /// The type comes from a different version of Trunkline.
    #[serde(other)]
    Unknown,
}

impl Subject {
    /// Returns the type as it appears in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Host => "host",
            Self::Member => "member",
            Self::Store => "store",
            Self::Parent => "parent",
            Self::Link => "link",
            Self::Network => "network",
            Self::Overlay => "overlay",
            Self::Pool => "pool",
            Self::Endpoint => "endpoint",
            Self::Container => "container",
            Self::Egress => "egress",
            Self::Tunnel => "tunnel",
            Self::Dns => "dns",
            Self::Policy => "policy",
            Self::Table => "table",
            Self::Namespace => "namespace",
            Self::Record => "record",
            Self::Claim => "claim",
            Self::Intent => "intent",
            Self::Check => "check",
            Self::Unknown => "unknown",
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.as_str())
    }
}
