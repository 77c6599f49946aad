//! The attach pipeline that Docker, Podman, CNI and `trunkline run` share. Start with [`pipeline`].

mod commit;
mod other_hosts;
pub(crate) mod pipeline;
mod prepare;
mod reserve;
mod retry;
pub(crate) mod shortage;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use model::request::EndpointSpec;
use model::{Attachment, EndpointInterface, Name};

use crate::Error;
use crate::context::Context;
use crate::managers::dhcp::lease::HeldLease;
use crate::request::EndpointRequest;

/// A container to attach, described independently of the runtime's protocol.
pub(crate) struct Workload {
    /// The container's runtime, ID, names and aliases, and the addresses, routes and ports that it requests.
    pub(crate) request: EndpointRequest,
    /// The namespace in which the interface is created. For a handoff, this is the host's.
    pub(crate) namespace: Attachment,
    /// Set if the runtime moves and configures the interface itself, as Docker does.
    pub(crate) handoff: Option<HandoffRequest>,
}

/// The parameters of an endpoint whose interface is created later, when the runtime asks for it.
pub(crate) struct HandoffRequest {
    /// The runtime's ID of the network.
    pub(crate) network: String,
    /// The endpoint's generated name. Unlike a requested name, it is not sent to a DHCP server.
    pub(crate) name: Name,
    /// The addresses that the runtime's IPAM driver has already assigned, if any. The MAC address is unused.
    pub(crate) assigned: EndpointInterface,
    /// See [`model::Handoff::sysctls`].
    pub(crate) sysctls: String,
    /// See [`model::Handoff::is_named`].
    pub(crate) is_named: bool,
    /// The DHCP lease that the assigned IPv4 address came from.
    pub(crate) lease: Option<HeldLease>,
    /// See [`model::Handoff::has_dns_servers`].
    pub(crate) has_dns_servers: bool,
}

impl Workload {
    /// Describes a container whose interface the engine creates and configures in `namespace`.
    pub(crate) fn direct(cx: &Context, spec: &EndpointSpec, namespace: Attachment) -> Result<Self, Error> {
        let mut request = EndpointRequest::read(spec)?;
        // A `trunkline run` sandbox has no runtime that supplies a container name, so use the sandbox's. It comes from
        // the registry because the engine may have generated it.
        if let Some(id) = &namespace.sandbox {
            request.container.name = cx.registry.lock().sandboxes.get(id).map(|sandbox| sandbox.name.clone());
        }
        Ok(Self { request, namespace, handoff: None })
    }

    /// Returns the addresses that the container's runtime has assigned, if it has.
    fn assigned(&self) -> Option<&EndpointInterface> {
        let assigned = &self.handoff.as_ref()?.assigned;
        assigned.addresses().next().map(|_| assigned)
    }

    /// Returns the addresses that the container requests, or that its runtime has assigned.
    fn addresses(&self) -> Vec<IpAddr> {
        let mut addresses = self.request.addresses();
        if let Some(handoff) = &self.handoff {
            addresses.extend(handoff.assigned.addresses().map(|address| address.addr()));
        }
        // On a DHCP network, a Docker container's static address is both requested and assigned, so it appears twice.
        addresses.dedup();
        addresses
    }
}
