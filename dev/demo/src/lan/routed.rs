//! Demonstrates ipvlan in L3 mode, where the kernel routes between a network's IPv4 and IPv6 subnets.

use packet::{Frame, Payload, Transport};
use testkit::Error;

use super::CREATE_IPVLAN;
use super::container::Shell;
use super::fixture::Fixture;
use crate::player::Player;

const FLAGS: &str = "--subnet=192.168.8.0/24 --subnet=192.168.9.0/24 --gateway=192.168.8.1 \\
    --subnet=fded:7a74:dec4:5a18::/64 --subnet=fded:7a74:dec4:5a19::/64 --ipv6 -o ipvlan_mode=l3";

/// The addresses of the containers that the slides call targets, in groups.
const TARGETS: [(&str, &[&str]); 3] = [
    (
        "Start containers on 192.168.8.0/24 and fded:7a74:dec4:5a18::/64",
        &["--ip6=fded:7a74:dec4:5a18::81", "--ip=192.168.8.82", "--ip=192.168.8.80 --ip6=fded:7a74:dec4:5a18::80"],
    ),
    (
        "Start containers on 192.168.9.0/24 and fded:7a74:dec4:5a18::/64",
        &["--ip6=fded:7a74:dec4:5a18::91", "--ip=192.168.9.92", "--ip=192.168.9.90 --ip6=fded:7a74:dec4:5a18::90"],
    ),
    (
        "Start containers on different combinations of IPv4 and IPv6 subnets",
        &["--ip=192.168.8.100 --ip6=fded:7a74:dec4:5a18::100", "--ip=192.168.9.100 --ip6=fded:7a74:dec4:5a19::100"],
    ),
];

/// The address of each container that pings a target, its command, and what that shows.
const PINGS: [(&str, &str, &str); 8] = [
    ("--ip6=fded:7a74:dec4:5a19::25", "ping6 -c 2 fded:7a74:dec4:5a18::81", "across IPv6 subnets"),
    ("--ip6=fded:7a74:dec4:5a19::25", "ping6 -c 2 fded:7a74:dec4:5a18::100", "across IPv6 subnets"),
    ("--ip6=fded:7a74:dec4:5a18::25", "ping6 -c 2 fded:7a74:dec4:5a18::91", "within an IPv6 subnet"),
    ("--ip6=fded:7a74:dec4:5a18::25", "ping6 -c 2 fded:7a74:dec4:5a19::100", "across IPv6 subnets"),
    ("--ip=192.168.8.25", "ping -c 2 192.168.8.80", "within an IPv4 subnet"),
    ("--ip=192.168.8.25", "ping -c 2 192.168.9.100", "across IPv4 subnets"),
    ("--ip=192.168.9.25", "ping -c 2 192.168.9.90", "within an IPv4 subnet"),
    ("--ip=192.168.9.25", "ping -c 2 192.168.8.100", "across IPv4 subnets"),
];

/// Shows a dual-stack network with four subnets that works without ARP or broadcasts.
pub(super) fn dual_stack(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.section("Ipvlan L3 mode with two IPv4 and two IPv6 subnets");
    let created = player.expect_id(&format!("{CREATE_IPVLAN} {FLAGS} dualstack"), "the network is created")?;
    // Docker gives a driver no way to warn the user, so the daemon logs what `trunkline network create` would print.
    let log = player.daemon()?.log();
    let is_warning = |line: &&str| line.contains("gateways are ignored");
    let logged = log.lines().find(is_warning);
    if let Some(line) = logged {
        player.observe("Trunkline's log", line);
    }
    let has_warned = logged.or(created.stderr.lines().find(is_warning)).is_some();
    player.expect("Trunkline warns that the gateway is ignored", has_warned);

    let inspect = "trunkline network inspect -f '{{.parent}}' dualstack";
    let parent = player.expect_output(inspect, "the parent is a dummy interface", &["di-"])?;
    let capture = fixture.host.capture(parent.stdout.trim())?;

    let last_target = start_targets(player)?;
    player.note("Ping within each subnet, and from one subnet to another");
    for (source, ping, path) in PINGS {
        let line = format!("docker run --net=dualstack {source} -it --rm busybox {ping}");
        player.expect_ping(&line, &format!("ping works {path}"))?;
    }
    check_routes(player, &last_target)?;

    let noise = capture.frames().into_iter().filter(is_discovery).collect::<Vec<_>>();
    for frame in &noise {
        player.observe("capture on the parent", frame);
    }
    player.expect("the parent interface carries no ARP, neighbor solicitations or broadcasts", noise.is_empty());
    Ok(())
}

/// Returns the short ID of the last container, because the slides do not name them.
fn start_targets(player: &mut Player<'_>) -> Result<String, Error> {
    let mut id = String::new();
    for (note, group) in TARGETS {
        player.note(note);
        for addresses in group {
            let line = format!("docker run --net=dualstack {addresses} -itd busybox /bin/sh");
            id = player.expect_id(&line, "the container starts")?.stdout;
        }
    }
    Ok(id.chars().take(12).collect())
}

/// Looks into the `container` on the second subnet of each family, which has answered pings from the first.
fn check_routes(player: &mut Player<'_>, container: &str) -> Result<(), Error> {
    player.note("L3 mode needs no gateway, because the routes to the other subnets point directly at the interface");
    let mut shell = Shell::open(player, "container", &format!("docker exec -it {container} busybox sh"))?;
    for (family, address) in [("IPv4", "192.168.8.100"), ("IPv6", "fded:7a74:dec4:5a18::100")] {
        let route = shell.run(player, &format!("ip route get {address}"))?;
        let is_direct = route.contains("dev eth0") && !route.contains(" via ");
        player.expect(&format!("the {family} route has no gateway"), is_direct);
    }

    player.note("L3 mode does not use ARP");
    shell.expect_output(player, "ip link show eth0", "ARP is disabled on the interface", &["NOARP"])?;
    let neighbors = shell.run(player, "ip neigh show dev eth0")?;
    player.expect("the neighbor table has no resolved entries", neighbors.is_empty());
    shell.exit(player)
}

/// Returns whether a frame is an ARP packet, a neighbor solicitation or a broadcast.
fn is_discovery(frame: &Frame) -> bool {
    let solicits = matches!(&frame.payload, Payload::Ip(datagram)
        if matches!(datagram.transport, Transport::NeighborSolicitation { .. }));
    matches!(frame.payload, Payload::Arp(_)) || solicits || frame.destination.0 == [0xff; 6]
}
