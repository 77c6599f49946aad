//! What the program does on each kind of interface.

use model::{Endpoint, MacAddr, Network, Settings};

use crate::overlay;
use crate::shaping::Hook;

/// `enum kind` in maps.h.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    OverlayPort = 1,
    HostPort,
    GuardPort,
    SandboxLink,
    GuardUplink,
    Tunnel,
    HostBridge,
}

// The flags of `struct port` in maps.h.
const REDIRECTS: u8 = 1 << 0;
const IS_ROUTER: u8 = 1 << 1;
const HAS_SLAAC: u8 = 1 << 2;
const HAS_VRRP: u8 = 1 << 3;
const IS_HOST: u8 = 1 << 4;

/// No valid frame has this address, so a port that has it cannot send.
pub(super) const NO_MAC: MacAddr = MacAddr([0; 6]);

/// The checks and the forwarding of one port, apart from its policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Role {
    pub(super) kind: Kind,
    pub(super) flags: u8,
    pub(super) mac: MacAddr,
}

impl Role {
    /// A container's own macvlan or ipvlan interface, on which only policies apply.
    pub const SANDBOX: Self = Self { kind: Kind::SandboxLink, flags: 0, mac: NO_MAC };

    /// The egress bridge itself, which drops the frames that have skipped the filter of their port.
    pub const EGRESS_BRIDGE: Self = Self { kind: Kind::HostBridge, flags: 0, mac: NO_MAC };

    /// The port of an overlay container whose record is lost. It can only receive.
    pub const ORPHAN: Self = Self { kind: Kind::OverlayPort, flags: 0, mac: NO_MAC };

    fn new(kind: Kind, mac: Option<MacAddr>, flags: &[(u8, bool)]) -> Self {
        let flags = flags.iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag).sum();
        Self { kind, flags, mac: mac.unwrap_or(NO_MAC) }
    }

    /// Describes an endpoint's port on an overlay's bridge.
    pub fn overlay(settings: &Settings, endpoint: &Endpoint) -> Self {
        let is_router = overlay::neighbors(endpoint).any(|entry| overlay::is_router(settings, entry.address));
        // A redirected frame would skip the limit's filter.
        let is_limited = endpoint.options.bandwidth.effective(settings.bandwidth).egress.is_some();
        let flags = [(REDIRECTS, may_skip_bridge(settings) && !is_limited), (IS_ROUTER, is_router)];
        Self::new(Kind::OverlayPort, endpoint.ep_iface.mac, &flags)
    }

    /// Describes the host's port on an overlay's bridge, whose rules must tag its frames.
    pub fn host_access(mac: Option<MacAddr>) -> Self {
        Self::new(Kind::OverlayPort, mac, &[(IS_HOST, true)])
    }

    /// Describes an overlay's VXLAN device.
    pub fn tunnel(network: &Network) -> Self {
        let flags = [(REDIRECTS, may_skip_bridge(&network.settings))];
        Self::new(Kind::Tunnel, Some(overlay::bridge_mac(network)), &flags)
    }

    /// Describes a port on the egress bridge or on Docker's, whose container has `mac`.
    pub fn on_host(mac: Option<MacAddr>) -> Self {
        Self::new(Kind::HostPort, mac, &[])
    }

    /// Describes the port in an endpoint's guard.
    pub fn guard(settings: &Settings, endpoint: &Endpoint) -> Self {
        let flags = [
            (IS_ROUTER, settings.via_held_by(&endpoint.ep_iface).is_some()),
            (HAS_SLAAC, settings.accept_ra),
            (HAS_VRRP, !crate::guard::floating_ips(settings, endpoint).is_empty()),
        ];
        Self::new(Kind::GuardPort, endpoint.ep_iface.mac, &flags)
    }

    /// Describes the macvlan interface in an endpoint's guard.
    pub fn uplink(endpoint: &Endpoint) -> Self {
        Self::new(Kind::GuardUplink, endpoint.ep_iface.mac, &[])
    }

    /// Returns the hooks on which the program has work to do.
    pub fn hooks(self, is_isolated: bool) -> &'static [Hook] {
        match self.kind {
            _ if is_isolated => &Hook::BOTH,
            Kind::HostPort => &Hook::BOTH,
            Kind::SandboxLink => &[],
            _ => &[Hook::Receive],
        }
    }

    /// Returns whether the interface gets the frames for which its segment has no port.
    pub fn is_uplink(self) -> bool {
        matches!(self.kind, Kind::Tunnel | Kind::GuardUplink)
    }

    /// Returns whether the interface must receive all multicast groups, because it does not see the container's.
    pub fn needs_all_multicast(self) -> bool {
        self.kind == Kind::GuardUplink
    }
}

/// Returns whether unicast needs nothing from the overlay's bridge. Its rules keep packets inside an internal overlay,
/// and with multicast, the VXLAN device would copy a frame for an unknown address to all hosts.
fn may_skip_bridge(settings: &Settings) -> bool {
    !settings.internal && !settings.multicast
}
