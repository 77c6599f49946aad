//! A simulated Ethernet switch, implemented as a bridge in its own namespace.

use crate::{
    Error,
    capture::Capture,
    links::{self, NEW},
    namespace::Sandbox,
    netlink::Netlink,
};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// The VLAN configuration of a switch port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Port {
    /// A port without VLAN configuration, for [`Switch::plain`].
    Plain,
    /// An access port, which carries the given VLAN untagged.
    Access(u16),
    /// A trunk port, which carries several tagged VLANs.
    Trunk {
        /// The VLAN for untagged frames, or `None` to drop them.
        native: Option<u16>,
        /// The tagged VLANs that the port allows.
        tagged: Vec<u16>,
    },
}

impl Port {
    /// Creates a trunk for the given VLANs, without a native VLAN.
    pub fn trunk(tagged: impl IntoIterator<Item = u16>) -> Self {
        Self::Trunk { native: None, tagged: tagged.into_iter().collect() }
    }

    /// Sets the VLAN for untagged frames.
    pub fn native(self, vlan: u16) -> Self {
        match self {
            Self::Trunk { tagged, .. } => Self::Trunk { native: Some(vlan), tagged },
            Self::Plain | Self::Access(_) => Self::Access(vlan),
        }
    }
}

/// A handle to the switch-side interface of a port.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SwitchPort {
    link: String,
    index: u32,
}

/// A learning switch.
pub struct Switch {
    namespace: Sandbox,
    netlink: Netlink,
    bridge: u32,
    ports: AtomicU32,
}

/// The bridge's name in its namespace.
const BRIDGE: &str = "br0";

impl Switch {
    /// Creates a VLAN-aware switch. Requires CONFIG_BRIDGE_VLAN_FILTERING.
    pub fn new() -> Result<Self, Error> {
        Self::of_kind(true)
    }

    /// Creates a switch that forwards VLAN tags unchanged. Works without kernel support for VLAN filtering.
    pub fn plain() -> Result<Self, Error> {
        Self::of_kind(false)
    }

    fn of_kind(vlans: bool) -> Result<Self, Error> {
        let namespace = Sandbox::new()?;
        let netlink = Netlink::open_in(&namespace)?;
        // Disable IPv6 so that the switch sends no packets of its own.
        namespace
            .enter(|| std::fs::write("/proc/sys/net/ipv6/conf/default/disable_ipv6", "1"))?
            .map_err(Error::io("disable IPv6 on the switch"))?;
        let op = || format!("create the switch bridge{}", if vlans { " with VLAN filtering" } else { "" });
        netlink.request(op, links::bridge(BRIDGE, vlans), NEW)?;
        let bridge = index(&netlink, BRIDGE)?;
        netlink.request(|| "bring up the switch bridge".to_owned(), links::set_state(bridge, true), 0)?;
        Ok(Self { namespace, netlink, bridge, ports: AtomicU32::new(1) })
    }

    /// Adds a port as a veth pair whose other end is named `peer` and created in `namespace`.
    pub(crate) fn add_port(&self, peer: &str, namespace: &Sandbox, port: &Port) -> Result<SwitchPort, Error> {
        let local = format!("port{}", self.ports.fetch_add(1, Relaxed));
        let op = |what: &str| {
            let text = format!("{what} switch port {local} to {peer}");
            move || text
        };
        self.netlink.request(op("add"), links::veth(&local, peer, namespace.raw_fd()), NEW)?;
        let index = index(&self.netlink, &local)?;
        self.netlink.request(op("attach"), links::set_master(index, self.bridge), 0)?;
        let vlans = match port {
            Port::Plain => None,
            Port::Access(vlan) => Some(links::port_vlans(index, Some(*vlan), &[])),
            Port::Trunk { native, tagged } => Some(links::port_vlans(index, *native, tagged)),
        };
        if let Some(message) = vlans {
            self.netlink.request(op("configure VLANs on"), message, 0)?;
        }
        self.netlink.request(op("bring up"), links::set_state(index, true), 0)?;
        Ok(SwitchPort { link: local, index })
    }

    /// Starts capturing the frames on a port, including their VLAN tags.
    pub fn capture(&self, port: &SwitchPort) -> Result<Capture, Error> {
        Capture::start("the switch", &self.namespace, &port.link, port.index)
    }

    /// Brings a port up or down, which simulates connecting or unplugging its cable.
    pub fn set_port_state(&self, port: &SwitchPort, up: bool) -> Result<(), Error> {
        let op = || format!("set switch port {} {}", port.link, if up { "up" } else { "down" });
        self.netlink.request(op, links::set_state(port.index, up), 0)
    }
}

fn index(netlink: &Netlink, link: &str) -> Result<u32, Error> {
    let found = netlink.link(link)?;
    let missing = || Error::NoLink { host: "switch".to_owned(), link: link.to_owned() };
    found.map(|message| message.header.index).ok_or_else(missing)
}
