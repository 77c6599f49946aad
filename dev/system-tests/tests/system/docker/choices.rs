//! Tests that what a Docker user has set outranks Trunkline's defaults.

use testkit::until;

use super::MACVLAN;
use crate::fixtures::docker::{DockerHost, lan};

/// The first version of Docker that has endpoint sysctls, and asks whether a network needs a gateway.
const RECENT_VERSION: u32 = 28;

#[test]
fn ipv6_stays_disabled_through_a_restart_of_the_daemon() {
    let (host, _router) = lan();
    let mut node = DockerHost::start(&host);
    node.docker(&format!(
        "{MACVLAN} -o parent=eth0 -o accept_ra=true --subnet 192.168.1.0/24 --gateway 192.168.1.254 --ipv6 \
         --subnet fd00:1::/64 --gateway fd00:1::254 lan"
    ));
    let everywhere = "--net lan --sysctl net.ipv6.conf.all.disable_ipv6=1";
    let on_interface = match node.dockerd.version().unwrap() {
        ..RECENT_VERSION => "--net lan --sysctl net.ipv6.conf.eth0.disable_ipv6=1",
        // Docker 28 tries to announce the address that an interface's own setting has removed, and then refuses to
        // start the container, whatever the driver (moby/moby@2bb0443ae9).
        RECENT_VERSION => everywhere,
        _ => "--net name=lan,driver-opt=com.docker.network.endpoint.sysctls=net.ipv6.conf.IFNAME.disable_ipv6=1",
    };
    node.start_container(on_interface, "one");
    node.start_container(everywhere, "all");
    node.start_container("--net lan", "plain");

    for _ in 0..2 {
        node.ping("plain", "fd00:1::254");
        for name in ["one", "all"] {
            assert!(!node.inside(name, "ip address show dev eth0").contains("inet6"), "{name}");
        }
        until!(node.ok("endpoint ls").matches("fd00:1::").count() == 1);
        node.check();
        node.daemon.restart().unwrap();
    }
}

#[test]
fn container_can_have_the_address_of_a_default_gateway_as_the_error_says() {
    let (host, _router) = lan();
    let node = DockerHost::start(&host);
    let create = format!("{MACVLAN} -o parent=eth0 --subnet 192.168.1.0/24");
    node.docker(&format!("{create} lan"));
    node.assert_fails("run --rm --net lan --ip 192.168.1.1 busybox true", &["--gateway 192.168.1.0 for none"]);
    node.docker("network rm lan");

    // The host's own router must not take the place of the default either.
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    host.add_route("0.0.0.0/0", "192.168.1.254").unwrap();
    node.docker(&format!("{create} --gateway 192.168.1.0 lan"));
    node.start_container("--net lan --ip 192.168.1.1", "firewall");
    assert!(!node.inside("firewall", "ip route").contains("default"));
}

#[test]
fn gateway_behind_a_tunnel_is_used_or_refused() {
    let (host, _router) = lan();
    host.add_address("eth0", "192.168.1.250/24").unwrap();
    let node = DockerHost::start(&host);
    let create = "network create -d trunkline-overlay --subnet 10.9.0.0/24 -o vxlanid_list=42 -o remote=192.168.1.254";

    let mut cases = vec![("-o gateway=10.9.0.1", true), ("--ipam-driver trunkline", false)];
    for (flags, is_named) in [("--gateway 10.9.0.1", true), ("", false)] {
        if node.dockerd.version().unwrap() >= RECENT_VERSION {
            cases.push((flags, is_named));
        } else {
            node.assert_fails(&format!("{create} {flags} dmz"), &["--ipam-driver trunkline", "-o gateway=10.9.0.1"]);
        }
    }
    for (flags, is_named) in cases {
        node.docker(&format!("{create} {flags} dmz"));
        let routes = node.docker("run --rm --net dmz busybox ip route");
        assert_eq!(routes.contains("default via 10.9.0.1 "), is_named, "{flags}: {routes}");
        node.docker("network rm dmz");
    }
}
