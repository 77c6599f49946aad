//! Demonstrates macvlan in bridge mode.

use std::net::IpAddr;

use packet::{Frame, Payload, Transport};
use testkit::Error;

use super::CREATE_MACVLAN;
use super::container::Shell;
use super::fixture::{Fixture, has_only_original_links};
use crate::player::{Player, no_packet_loss};

/// Shows that a container reaches a host beyond the router, and that its traffic keeps its source address.
pub(super) fn bridge(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.section("Macvlan bridge mode");
    let flags = "--subnet=192.168.1.0/24 --gateway=192.168.1.1 -o parent=eth0";
    player.expect_id(&format!("{CREATE_MACVLAN} {flags} mcv"), "the network is created")?;
    let networks = player.run("docker network ls")?;
    let is_listed = |line: &str| ["mcv", "macvlan", "local"].iter().all(|word| line.contains(word));
    player.expect("the network has local scope", networks.stdout.lines().any(is_listed));

    player.note("Ping the host that stands in for the internet");
    let capture = fixture.far.capture("eth0")?;
    player.expect_ping(
        "docker run --net=mcv -it --rm busybox ping -c 4 203.0.113.10",
        "a host behind the router is reachable",
    )?;
    let requests: Vec<Frame> =
        capture.frames().into_iter().filter(|frame| echo_request_from(frame).is_some()).collect();
    for frame in &requests {
        player.observe("capture on far", frame);
    }
    let container = IpAddr::from([192, 168, 1, 2]);
    let own = requests.iter().all(|frame| echo_request_from(frame) == Some(container));
    player.expect("all 4 requests arrive from the container's own address, without NAT", own && requests.len() == 4);
    Ok(())
}

/// Shows that a container with a static address is a full member of the LAN.
pub(super) fn static_address(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.section("Set a container's IP address with --ip");
    let start = "docker run --net=mcv --ip=192.168.1.10 -it --rm busybox /bin/sh";
    let mut shell = Shell::open(player, "container", start)?;
    shell.expect_output(
        player,
        "ip a show eth0",
        "the container has the requested IP address and a MAC address derived from it",
        &["inet 192.168.1.10/24", "link/ether 02:42:c0:a8:01:0a"],
    )?;
    shell.expect_ping(player, "192.168.1.1", "the router is reachable")?;
    shell.expect_ping(player, "192.168.1.50", "the laptop is reachable")?;

    let ping = "ping -A -c 2 192.168.1.10";
    player.expect_ping(&format!("docker run --net=mcv --rm busybox {ping}"), "containers can reach each other")?;
    let output = player.run_on(&fixture.laptop, ping)?;
    player.expect("the laptop can reach the container without port mapping", no_packet_loss(&output.stdout));
    shell.exit(player)
}

/// Returns the source address of an ICMP echo request, or `None` for any other frame.
pub(crate) fn echo_request_from(frame: &Frame) -> Option<IpAddr> {
    match &frame.payload {
        Payload::Ip(datagram) if matches!(datagram.transport, Transport::Echo { reply: false, .. }) => {
            Some(datagram.source)
        }
        _ => None,
    }
}

/// Shows that `host_access` lets the host reach its containers, which Docker's macvlan driver does not support.
pub(super) fn host_access(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.section("Beyond the slides: reach containers from their host (-o host_access=true)");
    player.note("By default, the kernel isolates macvlan interfaces from their parent interface");
    let output = player.run("ping -c 1 -W 0.2 192.168.1.20")?;
    player.expect("the container is unreachable from the host", output.code() == Some(1));
    player.expect_output("docker rm -f web", "the container is removed", &["web"])?;
    player.expect_output("docker network rm mcv", "the network is removed", &["mcv"])?;

    let addresses = "--subnet=192.168.1.0/24 --gateway=192.168.1.1 --aux-address=host=192.168.1.250";
    let create = format!("{CREATE_MACVLAN} {addresses} -o parent=eth0 -o host_access=true lan");
    player.expect_id(&create, "the network is created")?;
    let start = "docker run --net=lan --ip=192.168.1.30 -it --rm busybox /bin/sh";
    let mut shell = Shell::open(player, "container", start)?;
    player.expect_ping("ping -A -c 2 192.168.1.30", "the host can reach the container")?;
    shell.expect_ping(player, "192.168.1.250", "the container can reach the host at its LAN address")?;
    let output = player.run_on(&fixture.laptop, "ping -A -c 2 192.168.1.30")?;
    player.expect("the laptop can still reach the container", no_packet_loss(&output.stdout));

    shell.exit(player)?;
    player.expect_output("docker network rm lan", "the network is removed", &["lan"])?;
    player.expect("the host-access interface is removed", has_only_original_links(fixture)?);
    Ok(())
}
