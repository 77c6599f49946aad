//! Demonstrates ipvlan in L2 mode.

use testkit::Error;

use super::container::Shell;
use super::fixture::Fixture;
use super::{CREATE_IPVLAN, CREATE_MACVLAN};
use crate::player::{Player, no_packet_loss};

/// Shows that ipvlan containers share the parent's MAC address and are reachable on the LAN.
pub(super) fn l2(player: &mut Player<'_>, fixture: &Fixture) -> Result<(), Error> {
    player.section("Ipvlan L2 mode");
    let flags = "--subnet=192.168.1.0/24 --gateway=192.168.1.1 -o ipvlan_mode=l2 -o parent=eth0";
    player.expect_id(&format!("{CREATE_IPVLAN} {flags} db_net"), "the network is created")?;

    let mut shell = Shell::open(player, "container", "docker run --net=db_net -it --rm busybox /bin/sh")?;
    let mac = fixture.host.mac("eth0")?.to_string();
    shell.expect_output(
        player,
        "ip a show eth0",
        &format!("the container has its own IP address and shares the parent's MAC address {mac}"),
        &["inet 192.168.1.2/24", &mac],
    )?;
    shell.expect_ping(player, "192.168.1.1", "the router is reachable")?;
    shell.expect_output(
        player,
        "ip neigh",
        "ARP resolved the router's MAC address",
        &["192.168.1.1 dev eth0 lladdr"],
    )?;
    shell.expect_ping(player, "203.0.113.10", "a host behind the router is reachable")?;

    let ping = "ping -A -c 2 192.168.1.2";
    player.expect_ping(&format!("docker run --net=db_net --rm busybox {ping}"), "containers can reach each other")?;
    let output = player.run_on(&fixture.laptop, ping)?;
    player.expect("the laptop can reach the container", no_packet_loss(&output.stdout));

    let output = player.run(&format!("{CREATE_MACVLAN} --subnet=192.168.5.0/24 -o parent=eth0 mixed"))?;
    player.expect(
        "the network is rejected because macvlan and ipvlan cannot share a parent interface",
        output.code() == Some(1) && output.stderr.contains("eth0"),
    );
    shell.exit(player)?;
    player.expect_output("docker network rm db_net", "the network is removed", &[]).map(drop)
}
