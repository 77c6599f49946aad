//! State of endpoints whose interface is handed off to the container runtime (Docker).
//!
//! The runtime moves the interface into the sandbox, configures it, and moves it back when the container leaves.

use std::path::PathBuf;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{Attachment, EndpointId, LinkName, Timestamp};

/// The progress of an interface handoff to a container runtime.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Stage {
    /// The IP and MAC addresses are allocated, but the interface does not exist yet.
    Reserved,
    /// The interface is down in the host namespace, waiting for the runtime to move it.
    Staged,
    /// The interface is in the sandbox and managed by the runtime.
    Live,
    /// The runtime has reported that it is moving the interface back to the host.
    Returned,
}

/// The handoff state of an endpoint, saved in the host's local store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handoff {
    /// The endpoint.
    pub endpoint: EndpointId,
    /// The container runtime's ID for the network.
    pub network: String,
    /// The current handoff stage.
    pub stage: Stage,
    /// The namespace path supplied by the runtime. The file may not exist yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sandbox: Option<PathBuf>,
    /// The container's namespace, set once the interface has been moved into it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attachment: Option<Attachment>,
    /// The interface in the sandbox, as last observed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<HandoffInterface>,
    /// The sysctls that the runtime sets on the interface, as comma-separated `net.FAMILY.conf.IFNAME.KEY=VALUE`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub sysctls: String,
    /// Whether the user has chosen the container's DNS servers.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_dns_servers: bool,
    /// Whether the addresses came from Trunkline's IPAM driver.
    pub is_from_ipam: bool,
    /// Whether the runtime named the container when it requested the addresses, as Docker 29 does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_named: bool,
    /// The time when the current stage was entered.
    pub since: Timestamp,
}

/// The choices that a container runtime made when it configured an interface.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandoffInterface {
    /// The name in the sandbox.
    pub name: LinkName,
    /// The destinations of its default routes, at most one per address family.
    pub default_routes: Vec<IpNet>,
}
