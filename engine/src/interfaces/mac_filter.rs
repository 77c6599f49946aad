//! Detects a switch port, hypervisor or Wi-Fi link that accepts only the host's own MAC address.

use std::net::IpAddr;
use std::time::Duration;

use kernel::{AddressOwner, LanInterface, LanProber, LanSocket};
use model::{FindingCode, LinkName, MacAddr, Problem, Subnet};

use crate::context::Context;

/// Number of probes after which the gateway counts as silent.
const PROBE_ATTEMPTS: usize = 3;
const PROBE_INTERVAL: Duration = Duration::from_millis(150);

/// Returns a router on the LAN of `parent`, preferably for IPv4: the gateway of one of `subnets`, or else the host's.
pub(crate) fn find_gateway(cx: &Context, parent: &LinkName, subnets: &[Subnet]) -> Option<IpAddr> {
    // A DHCP network's newest subnet comes first.
    if let Some(gateway) = subnets.iter().filter_map(|subnet| subnet.gateway).min_by_key(IpAddr::is_ipv6) {
        return Some(gateway);
    }

    let link = cx.kernel.host_link(parent).ok()??;
    let routes = cx.kernel.host_routes(Some(link.index)).ok()?;
    routes.iter().filter_map(|route| route.route.via).min()
}

/// Probes `gateway` from `source.mac`, and if it stays silent, from the host's own MAC address for comparison.
///
/// Returns `None` if the gateway responds to neither, or cannot be probed. The probes have no sender IP address, so
/// they change no neighbor cache.
pub(crate) fn test_mac_address(cx: &Context, source: &LanInterface, gateway: IpAddr) -> Option<Result<(), Problem>> {
    // The parent sees the replies to all of its MAC addresses, and this socket can send from any of them.
    let parent = cx.kernel.probe_lan(&LanInterface { use_macvlan: false, ..source.clone() }).ok()?;
    let socket = cx.kernel.open_dhcp_socket(source).ok()?;
    let probe = GatewayProbe { parent: parent.as_ref(), gateway };
    let container = Sender::Container(source.mac, socket.as_ref());

    if probe.responds_to(container) {
        return Some(Ok(()));
    }
    if !probe.responds_to(Sender::Host) {
        return None;
    }
    // Repeat the first test, because the gateway may have just come back.
    if probe.responds_to(container) {
        return Some(Ok(()));
    }
    Some(Err(filtered(&source.parent, gateway)))
}

/// Probes `gateway` from the host's own MAC address, which needs no interface. Returns `None` if that fails.
pub(crate) fn responds_to_host(cx: &Context, lan: &LanInterface, gateway: IpAddr) -> Option<bool> {
    let parent = cx.kernel.probe_lan(&LanInterface { use_macvlan: false, ..lan.clone() }).ok()?;
    Some(GatewayProbe { parent: parent.as_ref(), gateway }.responds_to(Sender::Host))
}

/// The source MAC address of a probe.
#[derive(Clone, Copy)]
enum Sender<'a> {
    Host,
    Container(MacAddr, &'a dyn LanSocket),
}

struct GatewayProbe<'a> {
    parent: &'a dyn LanProber,
    gateway: IpAddr,
}

impl GatewayProbe<'_> {
    fn responds_to(&self, sender: Sender<'_>) -> bool {
        for _ in 0..PROBE_ATTEMPTS {
            match sender {
                Sender::Host => self.parent.probe(self.gateway),
                Sender::Container(mac, socket) => socket.send(&packet::probe(mac, self.gateway)),
            }

            self.parent.wait(PROBE_INTERVAL);
            let claims = self.parent.take_claims();
            if claims.iter().any(|claim| self.is_reply(claim, sender)) {
                return true;
            }
        }
        false
    }

    fn is_reply(&self, claim: &AddressOwner, sender: Sender<'_>) -> bool {
        let is_for_sender = claim.arp_reply && claim.for_other_host == matches!(sender, Sender::Container(..));
        // A neighbor advertisement in response to a probe is multicast (RFC 4861 section 7.2.4).
        claim.address == self.gateway && (self.gateway.is_ipv6() || is_for_sender)
    }
}

fn filtered(parent: &LinkName, gateway: IpAddr) -> Problem {
    let problem = format!(
        "gateway {gateway} responds to this host's MAC address on {parent}, but not to container MAC addresses; hint: \
         allow multiple MAC addresses on the switch port (in a VM, allow MAC address spoofing), or use the ipvlan \
         driver"
    );
    Problem::new(FindingCode::MacAddressFiltered, problem)
}

/// Describes a container's MAC address that gets no replies, although another one on the same port does.
pub(crate) fn singled_out(container: &str, mac: MacAddr) -> Problem {
    let problem = format!(
        "the gateway's replies do not reach {mac} of container {container}, but they reach other MAC addresses; hint: \
         look for another device with the same MAC address, or for a limit on the switch port's number of addresses"
    );
    Problem::new(FindingCode::MacAddressFiltered, problem)
}
