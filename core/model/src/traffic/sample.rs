//! The response of `GET /v1/stats`. Field names are stable across versions.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::traffic::Counters;
use crate::{EndpointId, HostId, NetworkId, Timestamp};

/// The traffic counters of one or more hosts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Stats {
    /// The requested hosts, sorted by name.
    pub hosts: Vec<HostStats>,
    /// Whether some host has no sample.
    pub partial: bool,
}

/// A host's counters, or the reason that they are missing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct HostStats {
    /// Host ID.
    pub id: HostId,
    /// Host name.
    pub name: String,
    /// The counters. Null if the host did not report them.
    pub sample: Option<Sample>,
    /// The reason that `sample` is null.
    pub error: Option<String>,
}

/// A host's counters at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Sample {
    /// Time of the sample, by the host's clock.
    pub time: Timestamp,
    /// Time when the daemon started. Samples with different values are not comparable.
    pub started: Timestamp,
    /// Milliseconds since `started`, by a monotonic clock. Use the difference between two samples to compute rates.
    pub uptime_ms: u64,
    /// The host's endpoints whose interface exists, oldest first.
    pub endpoints: Vec<EndpointTraffic>,
    /// The networks that the host uses, oldest first.
    pub networks: Vec<NetworkTraffic>,
    /// The parent interfaces of those networks, the NICs below them, and the overlays' underlay interface.
    pub parents: Vec<InterfaceTraffic>,
    /// The host's VXLAN and WireGuard interfaces.
    pub tunnels: Vec<TunnelTraffic>,
}

impl Sample {
    /// Returns the time since `earlier`, or `None` if the daemon restarted in between.
    pub fn elapsed_since(&self, earlier: &Self) -> Option<Duration> {
        if self.started != earlier.started {
            return None;
        }
        self.uptime_ms.checked_sub(earlier.uptime_ms).map(Duration::from_millis)
    }
}

/// An endpoint's traffic, from the container's point of view. The counters restart if the interface is re-created.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EndpointTraffic {
    /// Endpoint ID.
    pub id: EndpointId,
    /// Name of the runtime's container if it is known, or else the endpoint's name.
    pub name: String,
    /// Network name.
    pub network: String,
    /// Traffic on the interface that is attached to the network.
    pub counters: Counters,
    /// Traffic on the egress interface, which is not included in `counters`. Overlay networks only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<Counters>,
}

/// The traffic of a host's endpoints on one network, including endpoints that have left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NetworkTraffic {
    /// Network ID.
    pub id: NetworkId,
    /// Network name.
    pub name: String,
    /// Traffic on the endpoints' network interfaces. It does not decrease while the daemon runs.
    pub counters: Counters,
    /// Traffic on the endpoints' egress interfaces. Overlay networks only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<Counters>,
}

/// The traffic of a host interface, including traffic that does not belong to containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct InterfaceTraffic {
    /// Interface name.
    pub name: String,
    /// The interface's counters.
    pub counters: Counters,
}

/// The traffic between this host and all others through one tunnel interface, without the tunnel's own headers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TunnelTraffic {
    /// Tunnel type.
    pub kind: TunnelKind,
    /// Name of the overlay. Null for WireGuard, whose interface carries all encrypted overlays.
    pub network: Option<String>,
    /// The interface's counters.
    pub counters: Counters,
}

/// The type of a tunnel interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum TunnelKind {
    /// An overlay's VXLAN interface.
    Vxlan,
    /// The host's WireGuard interface.
    Wireguard,
    /// A type from a newer version of Trunkline.
    #[serde(other)]
    Unknown,
}

impl TunnelKind {
    /// Returns the name that the API uses.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Vxlan => "vxlan",
            Self::Wireguard => "wireguard",
            Self::Unknown => "unknown",
        }
    }
}
