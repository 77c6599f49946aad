//! Hosts that share a store.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{FindingCode, HostId, NamespaceId, NetworkId, Problem, Timestamp};

/// The stored record of a host. It is attached to a store lease that the host's daemon renews.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Host {
    /// Host ID, generated once and saved in the state directory.
    pub id: HostId,
    /// Unique host name, also used as the gossip node name.
    pub name: String,
    /// Address to which other hosts send VXLAN packets.
    pub vtep: IpAddr,
    /// Gossip listen address. Only hosts with an external store have one.
    pub gossip: Option<SocketAddr>,
    /// MTU of the VTEP's interface, in bytes.
    pub underlay_mtu: u32,
    /// Trunkline version.
    pub version: String,
    /// Time when the daemon registered.
    pub registered: Timestamp,
    /// The daemon's network namespace, used to detect cloned hosts that share an ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine: Option<NamespaceId>,
    /// Identifies the certificate that the host uses for queries between hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub credential: Option<String>,
    /// The host's public address, if it is a client of a managed cluster and behind NAT.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nat: Option<IpAddr>,
    /// Set in the permanent copy of the record from a clean shutdown until the host registers again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown: Option<Shutdown>,
}

/// What a host records when it shuts down cleanly.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shutdown {
    /// The networks of the containers that ran until the shutdown. Other containers on them may depend on the host.
    pub networks: BTreeSet<NetworkId>,
}

impl Host {
    /// Returns whether this host is behind a NAT that `other` is outside of. The two may still share a private route,
    /// so this explains a failure but does not prove one.
    pub fn is_hidden_from(&self, other: &Self) -> bool {
        // With carrier-grade NAT, two homes can have the same public and the same private address.
        self.nat.is_some() && (self.nat != other.nat || self.vtep == other.vtep)
    }

    /// Returns whether NAT hides either host from the other.
    pub fn is_across_nat(&self, other: &Self) -> bool {
        self.is_hidden_from(other) || other.is_hidden_from(self)
    }

    /// Reports that NAT hides each host from the other. `port` is this host's WireGuard port.
    pub fn double_nat_problem(&self, other: &Self, port: u16) -> Problem {
        let name = &self.name;
        let endpoint = SocketAddr::new(self.nat.unwrap_or(self.vtep), port);
        let message = format!(
            "{name} and {} are both behind NAT, so their containers cannot reach each other directly; hint: forward \
             UDP port {port} to {name} on its router, set `wireguard_endpoint = \"{endpoint}\"` on {name}, and \
             restart its daemon",
            other.name
        );
        Problem::new(FindingCode::NatBlocksTunnel, message)
    }
}
