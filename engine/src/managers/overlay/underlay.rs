//! The network that carries VXLAN packets between hosts.

use std::net::IpAddr;

use model::{Driver, HostId, Network, Resolution};
use plan::overlay::NetnsRef;

use crate::context::Context;
use crate::interfaces::host_ip;
use crate::interfaces::host_ip::DEFAULT_MTU;
use crate::schema::validate;

/// Provides the addresses and the MTU of an overlay's tunnels.
pub(crate) trait Underlay: Send + Sync {
    /// Returns the source address of the network's tunnels, or `None` to let the kernel choose.
    fn local_address(&self, cx: &Context, network: &Network) -> Option<IpAddr>;

    /// Returns the namespace in which the network's VXLAN packets are sent and received, or `None` for the host's.
    fn origin(&self, _cx: &Context, _network: &Network) -> Option<NetnsRef> {
        None
    }

    /// Returns the MTU in bytes that is left for the network's endpoints after encapsulation.
    fn payload_mtu(&self, cx: &Context, network: &Network) -> u32;

    /// Returns the tunnel destination for the `host` that advertises `vtep`, or `None` if there is no usable one.
    fn peer_address(&self, network: &Network, host: Option<&HostId>, vtep: IpAddr) -> Option<IpAddr>;
}

/// Sends unencrypted VXLAN packets directly between the hosts' advertised addresses.
pub(crate) struct PlainUnderlay;

impl Underlay for PlainUnderlay {
    fn local_address(&self, cx: &Context, network: &Network) -> Option<IpAddr> {
        let local = cx.this_host.address().local;
        local.filter(|local| fixed_remote(network).is_none_or(|remote| remote.is_ipv6() == local.is_ipv6()))
    }

    fn payload_mtu(&self, cx: &Context, network: &Network) -> u32 {
        let remote = fixed_remote(network).or(cx.this_host.vtep());
        let mtu = if let Some(remote) = remote
            && !network.settings.driver.has_stored_peers()
        {
            let route = cx.kernel.route_to(remote).ok().flatten();
            route.map_or(DEFAULT_MTU, |route| route.mtu)
        } else {
            host_ip::underlay_mtu(cx)
        };
        mtu.saturating_sub(plan::overlay::overhead(remote.is_some_and(|address| address.is_ipv6())))
    }

    fn peer_address(&self, _network: &Network, _host: Option<&HostId>, vtep: IpAddr) -> Option<IpAddr> {
        validate::is_host_address(vtep).then_some(vtep)
    }
}

/// Returns the `remote` or `group` address of an overlay that sends all traffic to one destination.
fn fixed_remote(network: &Network) -> Option<IpAddr> {
    match network.settings.driver {
        Driver::Overlay { resolution: Resolution::Remote(address) | Resolution::Group(address), .. } => Some(address),
        _ => None,
    }
}
