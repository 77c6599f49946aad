//! Routes the VXLAN packets of encrypted overlays through the tunnel.

use std::net::IpAddr;

use model::{HostId, Network};
use plan::overlay::NetnsRef;
use plan::wireguard::address;

use crate::context::Context;
use crate::interfaces::{host_ip, namespaces};
use crate::managers::overlay::underlay::{PlainUnderlay, Underlay};
use crate::managers::wireguard::publish;

/// Uses the tunnel for encrypted overlays, and [`PlainUnderlay`] for the others. It depends on no state of the tunnel,
/// so no failure can make it choose the latter.
pub(crate) struct WireguardUnderlay;

impl Underlay for WireguardUnderlay {
    fn local_address(&self, cx: &Context, network: &Network) -> Option<IpAddr> {
        if network.settings.encrypted {
            Some(address(&cx.this_host.id).into())
        } else {
            PlainUnderlay.local_address(cx, network)
        }
    }

    fn origin(&self, cx: &Context, network: &Network) -> Option<NetnsRef> {
        if !network.settings.encrypted {
            return None;
        }

        let path = namespaces::transit_path(cx);
        // If the namespace is missing, refer to it with an ID that matches nothing, so that no device can be created.
        let id = cx.kernel.namespace(&path).unwrap_or_default();
        Some((path, id))
    }

    fn payload_mtu(&self, cx: &Context, network: &Network) -> u32 {
        if !network.settings.encrypted {
            return PlainUnderlay.payload_mtu(cx, network);
        }
        let ipv6 = publish::advertised_endpoint(cx).is_some_and(|endpoint| endpoint.is_ipv6());
        host_ip::underlay_mtu(cx).saturating_sub(plan::overlay::network_overhead(network, ipv6))
    }

    fn peer_address(&self, network: &Network, host: Option<&HostId>, vtep: IpAddr) -> Option<IpAddr> {
        if network.settings.encrypted {
            host.map(|host| address(host).into())
        } else {
            PlainUnderlay.peer_address(network, host, vtep)
        }
    }
}
