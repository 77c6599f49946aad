//! Scenarios for a container's own sysctls, which outrank those of its network.

use testkit::{Host, until};

use super::scene::{IPV6, Outcome, Scene, ensure};
use crate::fixtures::testbed::{Container, Runtime};

const SUBNET: &str = "--opt=parent=eth5 --subnet=10.7.0.0/24 --gateway=10.7.0.1";

/// A parent interface that can be replaced, which makes the daemon recreate the containers' interfaces.
struct Parent<'a> {
    scene: &'a Scene<'a>,
    router: Host,
}

impl<'a> Parent<'a> {
    fn new(scene: &'a Scene<'a>) -> Self {
        let parent = Self { scene, router: Host::new("peer").unwrap() };
        parent.plug();
        parent
    }

    fn plug(&self) {
        self.scene.host.wire("eth5", &self.router, "eth0").unwrap();
        for address in ["10.7.0.1/24", "fd00:1::1/64"] {
            self.router.add_address("eth0", address).unwrap();
        }
    }

    fn replace(&self) {
        self.scene.host.delete("eth5").unwrap();
        self.plug();
        until!(self.scene.check().is_ok());
    }
}

/// Starts a container with `net.ipv6.conf.KEY=VALUE`. Where the runtime has no flag, the container writes it itself.
fn start_with(scene: &Scene<'_>, name: &str, network: &str, key: &str, value: &str) -> Outcome<Container> {
    if matches!(scene.kind, Runtime::Docker | Runtime::Podman) {
        return scene.start(name, network, &format!("--sysctl=net.ipv6.conf.{key}={value}"));
    }

    let container = scene.start(name, network, "")?;
    let path = format!("/proc/sys/net/ipv6/conf/{}", key.replace('.', "/"));
    container.netns.enter(|| std::fs::write(path, value)).unwrap().unwrap();
    Ok(container)
}

fn has_ipv6(container: &Container) -> bool {
    let interfaces = container.interfaces();
    interfaces.iter().any(|interface| container.sysctl(&format!("ipv6/conf/{}/disable_ipv6", interface.name)) == "0")
}

pub(super) fn disabled_ipv6(scene: &Scene<'_>) -> Outcome {
    let parent = Parent::new(scene);
    for flags in [IPV6, "--opt=accept_ra=true"] {
        let web = scene.start_on_lan(&format!("{SUBNET} {flags} --opt=dns=true --opt=host_access=true"), "")?;
        let vpn = start_with(scene, "vpn", "lan", "all.disable_ipv6", "1")?;
        until!(scene.check().is_ok());
        ensure!(!has_ipv6(&vpn), "IPv6 is on with {flags}");
        until!(web.resolve("vpn").first() == Some(&vpn.address()));
        until!(!web.resolve("vpn").iter().any(|address| address.is_ipv6()));

        scene.trunkline("network update -o mtu=1400 lan")?;
        parent.replace();
        scene.network("app", "overlay", "--subnet=10.9.0.0/24 --subnet=fd00:9::/64")?;
        scene.runtime.connect("vpn", "app")?;
        until!(scene.check().is_ok());
        ensure!(!has_ipv6(&vpn), "IPv6 has returned with {flags}: {:?}", vpn.interfaces());
        ensure!(has_ipv6(&web), "another container has lost IPv6 with {flags}");

        let listing = scene.trunkline("endpoint ls")?;
        ensure!(!listing.lines().any(|line| line.contains("vpn") && line.contains("fd00:")), "it is listed: {listing}");
        scene.reset();
    }

    scene.network("lan", "macvlan", &format!("{SUBNET} --opt=accept_ra=true"))?;
    let router = start_with(scene, "router", "lan", "default.accept_ra", "2")?;
    until!(scene.check().is_ok());
    parent.replace();
    // A rootless container keeps its veth pair, to which the default for new interfaces does not apply.
    let expected = if scene.kind == Runtime::Rootless { "1" } else { "2" };
    ensure!(router.sysctl("ipv6/conf/eth0/accept_ra") == expected, "the network has overridden accept_ra");
    // The parent is deleted along with its router.
    scene.reset();
    Ok(())
}
