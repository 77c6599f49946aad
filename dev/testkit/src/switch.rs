//! A simulated Ethernet switch, implemented as a bridge in its own namespace.

use std::fs::File;
use std::io::Read;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use model::MacAddr;

use crate::Error;
use crate::capture::Capture;
use crate::links::{self, NEW};
use crate::namespace::Sandbox;
use crate::netlink::Netlink;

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
}

/// A learning switch.
pub struct Switch {
    bridge: Arc<Bridge>,
    ports: AtomicU32,
}

struct Bridge {
    namespace: Sandbox,
    netlink: Netlink,
    index: u32,
}

/// A host's network card and the switch port that it is connected to. Both outlive the veth pair that implements them.
pub(crate) struct Cable {
    /// The name of the host's interface.
    pub(crate) link: String,
    pub(crate) port: SwitchPort,
    mac: MacAddr,
    vlans: Port,
    bridge: Weak<Bridge>,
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
        let index = index(&netlink, BRIDGE)?;
        netlink.request(|| "bring up the switch bridge".to_owned(), links::set_state(index, true), 0)?;
        Ok(Self { bridge: Arc::new(Bridge { namespace, netlink, index }), ports: AtomicU32::new(1) })
    }

    /// Assigns a new port to the interface `link`, which [`Cable::connect`] creates.
    pub(crate) fn add_cable(&self, link: &str, vlans: &Port) -> Result<Cable, Error> {
        let number = self.ports.fetch_add(1, Relaxed);
        let port = SwitchPort { link: format!("port{number}") };
        let mut mac = [0; 6];
        File::open("/dev/urandom")
            .and_then(|mut file| file.read_exact(&mut mac))
            .map_err(Error::io("pick a MAC address"))?;
        // Make it a locally administered unicast address.
        mac[0] = mac[0] & 0xfc | 2;
        let bridge = Arc::downgrade(&self.bridge);
        Ok(Cable { link: link.to_owned(), port, mac: MacAddr(mac), vlans: vlans.clone(), bridge })
    }

    /// Starts capturing the frames on a port, including their VLAN tags.
    pub fn capture(&self, port: &SwitchPort) -> Result<Capture, Error> {
        Capture::start("the switch", &self.bridge.namespace, &port.link, index(&self.bridge.netlink, &port.link)?)
    }

    /// Sets the MTU of a port in bytes. The switch then drops larger frames without telling their sender.
    pub fn set_port_mtu(&self, port: &SwitchPort, mtu: u32) -> Result<(), Error> {
        let op = || format!("set the MTU of switch port {}", port.link);
        self.bridge.netlink.request(op, links::set_mtu(index(&self.bridge.netlink, &port.link)?, mtu), 0)
    }

    /// Brings a port up or down, which simulates connecting or unplugging its cable.
    pub fn set_port_state(&self, port: &SwitchPort, up: bool) -> Result<(), Error> {
        let op = || format!("set switch port {} {}", port.link, if up { "up" } else { "down" });
        self.bridge.netlink.request(op, links::set_state(index(&self.bridge.netlink, &port.link)?, up), 0)
    }
}

impl Cable {
    /// Creates the veth pair, with the host's end in `namespace`.
    pub(crate) fn connect(&self, namespace: &Sandbox) -> Result<(), Error> {
        let bridge = self.bridge()?;
        let local = &self.port.link;
        let op = |what: &'static str| move || format!("{what} switch port {local} to {}", self.link);
        bridge.netlink.request(op("add"), links::veth(local, &self.link, namespace.raw_fd(), Some(self.mac)), NEW)?;
        let index = index(&bridge.netlink, local)?;
        bridge.netlink.request(op("attach"), links::set_master(index, bridge.index), 0)?;
        let vlans = match &self.vlans {
            Port::Plain => None,
            Port::Access(vlan) => Some(links::port_vlans(index, Some(*vlan), &[])),
            Port::Trunk { native, tagged } => Some(links::port_vlans(index, *native, tagged)),
        };
        if let Some(message) = vlans {
            bridge.netlink.request(op("configure VLANs on"), message, 0)?;
        }
        bridge.netlink.request(op("bring up"), links::set_state(index, true), 0)
    }

    /// Stops forwarding the port's frames, if the port exists. The host still has a carrier.
    pub(crate) fn mute(&self) -> Result<(), Error> {
        let bridge = self.bridge()?;
        let Some(port) = bridge.netlink.link(&self.port.link)? else { return Ok(()) };
        let op = || format!("detach switch port {}", self.port.link);
        bridge.netlink.request(op, links::set_master(port.header.index, 0), 0)
    }

    fn bridge(&self) -> Result<Arc<Bridge>, Error> {
        self.bridge.upgrade().ok_or_else(|| Error::NoLink { host: "switch".to_owned(), link: self.port.link.clone() })
    }
}

fn index(netlink: &Netlink, link: &str) -> Result<u32, Error> {
    let found = netlink.link(link)?;
    let missing = || Error::NoLink { host: "switch".to_owned(), link: link.to_owned() };
    found.map(|message| message.header.index).ok_or_else(missing)
}
