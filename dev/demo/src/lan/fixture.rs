//! The network topology of the LAN demo.

use testkit::{Error, Host, Port, Switch, SwitchPort};

use crate::player::Player;
use crate::runtime::Runtime;

/// Where the container host keeps this machine's /usr. A Docker that the user has selected brings its own /usr, which
/// lacks the network tools.
pub(super) const ORIGINAL_USR: &str = "/run/original-usr";

pub(super) const TOPOLOGY: &str = "
Each device is a private network namespace:

                        far 203.0.113.10
                                |
                        router 203.0.113.1
                                | trunk: native VLAN 1 (192.168.1.1), 32 (192.168.32.254), 40 (192.168.40.1)
 laptop 192.168.1.50 ------- switch ------- server 192.168.215.50
       access VLAN 1           | |             access VLAN 215
     trunk: native VLAN 1,     | | access VLAN 32
     tagged 40 and 215     eth0| |eth1
                     docker-host 192.168.1.250
                       Docker and Trunkline
";

/// The tagged VLANs on the container host's trunk port.
const TAGGED: [u16; 2] = [40, 215];

pub(super) struct Fixture {
    pub(super) switch: Switch,
    /// The container host, which runs Docker and Trunkline.
    pub(super) host: Host,
    /// The switch port connected to the container host's eth0.
    pub(super) trunk: SwitchPort,
    /// A machine on the LAN, untagged.
    pub(super) laptop: Host,
    /// A machine on VLAN 215, whose port is untagged.
    pub(super) server: Host,
    /// A machine in a network beyond the router.
    pub(super) far: Host,
    /// Held to keep the router's namespace alive.
    _router: Host,
}

impl Fixture {
    pub(super) fn build() -> Result<Self, Error> {
        let switch = Switch::new()?;
        let host = Host::new("docker-host")?;
        let router = Host::new("router")?;
        let laptop = Host::new("laptop")?;
        let server = Host::new("server")?;
        let far = Host::new("far")?;

        let trunk = host.plug(&switch, "eth0", &Port::trunk(TAGGED).native(1))?;
        host.plug(&switch, "eth1", &Port::Access(32))?;
        host.add_address("eth0", "192.168.1.250/24")?;
        host.add_route("0.0.0.0/0", "192.168.1.1")?;
        host.run("mount", ["--rbind", "-o", "X-mount.mkdir", "/usr", ORIGINAL_USR])?;

        router.plug(&switch, "eth0", &Port::trunk([32, 40]).native(1))?;
        router.add_address("eth0", "192.168.1.1/24")?;
        for (link, vlan, address) in [("eth0.32", 32, "192.168.32.254/24"), ("eth0.40", 40, "192.168.40.1/24")] {
            router.add_vlan("eth0", link, vlan)?;
            router.set_up(link)?;
            router.add_address(link, address)?;
        }
        router.wire("eth1", &far, "eth0")?;
        router.add_address("eth1", "203.0.113.1/24")?;
        router.forward()?;

        far.add_address("eth0", "203.0.113.10/24")?;
        far.add_route("0.0.0.0/0", "203.0.113.1")?;
        laptop.plug(&switch, "eth0", &Port::Access(1))?;
        laptop.add_address("eth0", "192.168.1.50/24")?;
        server.plug(&switch, "eth0", &Port::Access(215))?;
        server.add_address("eth0", "192.168.215.50/24")?;
        Ok(Self { switch, host, trunk, laptop, server, far, _router: router })
    }
}

/// Shows the container host's initial state.
pub(super) fn show(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.section("Initial state of the host");
    if player.runtime() == Runtime::Docker {
        player.run("docker -v")?;
    }
    player.expect_output("ip route", "the default route uses the LAN router", &["default via 192.168.1.1 dev eth0"])?;
    player.expect_output("ip a show eth0", "the host has a LAN address", &["inet 192.168.1.250/24"])?;
    player.run("ip -br link")?;
    player.expect("Trunkline has not added any interface", has_only_original_links(fixture)?);
    player.expect_output("trunkline status", "the daemon is running", &[]).map(drop)
}

/// Returns whether the container host has only the interfaces that it started with, and Docker's default bridge.
pub(super) fn has_only_original_links(fixture: &Fixture) -> Result<bool, Error> {
    let mut links = fixture.host.links()?;
    links.retain(|link| link != "docker0");
    links.sort_unstable();
    Ok(links == ["eth0", "eth1", "lo"])
}
