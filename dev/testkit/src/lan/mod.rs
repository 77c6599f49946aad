//! The LAN that the documentation describes. Its tests, the tour and the demo's shell all run on it.

mod software;

use crate::{DhcpServer, Error, Host, Switch};

/// The router's DHCP pools, for the untagged LAN and for each of [`Lan::VLANS`].
const POOLS: [&str; 3] =
    ["192.168.1.100,192.168.1.199", "192.168.20.100,192.168.20.199", "192.168.30.100,192.168.30.199"];

/// A router, two hosts and a laptop on 192.168.1.0/24. The switch passes VLAN tags, so each `eth0` is also a trunk.
pub struct Lan {
    dhcp: DhcpServer,
    /// 192.168.1.1, which is the gateway, DHCP server and DNS server of the others.
    pub router: Host,
    /// 192.168.1.10.
    pub host1: Host,
    /// 192.168.1.11.
    pub host2: Host,
    /// 192.168.1.20.
    pub laptop: Host,
    _switch: Switch,
}

impl Lan {
    /// The tagged VLANs that [`Self::add_vlans`] adds.
    pub const VLANS: [u16; 2] = [20, 30];

    /// Builds the LAN with dnsmasq on the router.
    pub fn new() -> Result<Self, Error> {
        Self::with_dhcp(|router| DhcpServer::dnsmasq_with_ranges(router, &POOLS))
    }

    /// Builds the LAN with the DHCP server that `start` runs on the router.
    pub fn with_dhcp(start: fn(&Host) -> Result<DhcpServer, Error>) -> Result<Self, Error> {
        let switch = Switch::plain()?;
        let router = Host::joined("router", &switch, "192.168.1.1/24")?;
        let host1 = add_host("host1", &switch, "192.168.1.10/24")?;
        let host2 = add_host("host2", &switch, "192.168.1.11/24")?;
        let laptop = add_host("laptop", &switch, "192.168.1.20/24")?;
        Ok(Self { dhcp: start(&router)?, router, host1, host2, laptop, _switch: switch })
    }

    /// Returns the contents of the router's lease file.
    pub fn leases(&self) -> String {
        self.dhcp.leases()
    }

    /// Configures the router as the README assumes: it has 192.168.VLAN.1 in each of [`Self::VLANS`], and routes
    /// 10.30.0.0/24 to 192.168.30.10. The hosts are not changed. Fails if the kernel lacks 802.1Q.
    pub fn add_vlans(&self) -> Result<(), Error> {
        for vlan in Self::VLANS {
            let link = format!("eth0.{vlan}");
            self.router.add_vlan("eth0", &link, vlan)?;
            self.router.set_up(&link)?;
            self.router.add_address(&link, &format!("192.168.{vlan}.1/24"))?;
        }
        self.router.add_route("10.30.0.0/24", "192.168.30.10")?;
        self.router.forward()
    }

    /// Connects a host beyond the router, with the addresses 203.0.113.10 and 1.1.1.1. It lasts until it is dropped.
    pub fn add_remote_host(&self) -> Result<Host, Error> {
        let remote = Host::new("remote")?;
        self.router.wire("wan", &remote, "eth0")?;
        remote.add_address("eth0", "203.0.113.10/24")?;
        remote.add_address("lo", "1.1.1.1/32")?;
        remote.add_route("0.0.0.0/0", "203.0.113.1")?;

        self.router.add_address("wan", "203.0.113.1/24")?;
        self.router.add_route("1.1.1.1/32", "203.0.113.10")?;
        self.router.forward()?;
        Ok(remote)
    }
}

fn add_host(name: &str, switch: &Switch, address: &str) -> Result<Host, Error> {
    let host = Host::joined(name, switch, address)?;
    host.add_route("0.0.0.0/0", "192.168.1.1")?;
    Ok(host)
}
