//! The part of an endpoint's record that makes it the address of an exposed service.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};

use crate::{PortProtocol, PublishedPorts, Runtime};

/// The service to which an endpoint of `trunkline expose` leads. The endpoint is in a namespace of the daemon.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ExposedTarget {
    /// The identity that outlives its containers: `PROJECT/SERVICE`, a container's name, or `:NAME` for a host port.
    pub service: String,
    /// The runtime of its container. Null for a port of the host.
    pub runtime: Option<Runtime>,
    /// The ports that the address accepts. They do not overlap.
    pub forwards: Vec<Forward>,
}

/// Consecutive ports of an exposed address, and the ports of the host to which they lead.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Forward {
    /// TCP or UDP.
    pub protocol: PortProtocol,
    /// First port on the exposed address.
    pub port: u16,
    /// Number of ports. It is 1 unless `port` equals `host_port`.
    pub count: u16,
    /// The host's address. Defaults to the one on the network's parent interface.
    pub host_address: Option<Ipv4Addr>,
    /// First port of the host.
    pub host_port: u16,
    /// First port on which the service itself listens.
    pub service_port: u16,
}

impl ExposedTarget {
    /// Returns the command after which the daemon attaches the exposed address of the container `name` again.
    /// Restarting the container would leave the address as it is, and `--undo` would forget the user's choices.
    pub fn reattach_command(network: &str, name: &str) -> String {
        format!("trunkline network disconnect {network} {name}")
    }

    /// Returns the forward of one `port` of the exposed address, unless that port is closed.
    pub fn forward(&self, protocol: PortProtocol, port: u16) -> Option<Forward> {
        let range = self.forwards.iter().find(|it| it.protocol == protocol && it.ports().contains(&port))?;
        let offset = port - range.port;
        let host_port = range.host_port.checked_add(offset)?;
        Some(Forward { port, count: 1, host_port, service_port: range.service_port.checked_add(offset)?, ..*range })
    }
}

impl Forward {
    /// Returns the ports on the exposed address.
    pub fn ports(&self) -> RangeInclusive<u16> {
        self.on_own_address().host_ports()
    }

    /// Returns the mapping from the exposed address to the service, as a client sees it.
    pub fn on_own_address(&self) -> PublishedPorts {
        PublishedPorts { address: None, host: self.port, ..self.on_host() }
    }

    /// Returns the mapping from the host to the service, as its runtime publishes it.
    pub fn on_host(&self) -> PublishedPorts {
        PublishedPorts {
            address: self.host_address.map(Into::into),
            host: self.host_port,
            endpoint: self.service_port,
            count: self.count,
            protocol: self.protocol,
            ipv4_wildcard: false,
        }
    }
}
