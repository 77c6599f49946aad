//! Replays the article "Deep dive into Docker Overlay Networks: Part 2" with Docker, Consul and a `serf agent`.

mod connectivity;
mod fixture;
mod gossip;
mod standalone;
mod store;
mod tables;

use std::time::Instant;

use fixture::Fixture;
use testkit::Error;

use super::player::Player;

/// The binaries that the overlay demo requires, and their Debian packages.
const PROGRAMS: &[(&str, &str)] = &[
    ("ip", "iproute2"),
    ("bridge", "iproute2"),
    ("nsenter", "util-linux"),
    ("tcpdump", "tcpdump"),
    ("dockerd", "docker.io"),
    ("curl", "curl"),
    ("serf", "serf"),
    ("jq", "jq"),
    ("nft", "nftables"),
];

/// The start of the command that creates an overlay. Only the two drivers differ from the article.
const CREATE_OVERLAY: &str = "docker network create -d trunkline-overlay --ipam-driver trunkline";

pub(super) fn overlay() -> Result<u8, Error> {
    if let Some(line) = super::prerequisites::programs_missing(PROGRAMS) {
        crate::print_error(&line);
        return Ok(1);
    }
    let started = Instant::now();
    fixture::introduce();
    let hosts = fixture::Hosts::build()?;
    let mut fixture = Fixture::start(&hosts)?;
    let mut player = Player::new(std::mem::take(&mut fixture.daemons));
    if let Err(error) = play(&mut player, &hosts) {
        player.record_abort(&error);
    }
    Ok(player.summary(started.elapsed()))
}

fn play(player: &mut Player<'_>, hosts: &fixture::Hosts) -> Result<(), Error> {
    fixture::show(player)?;
    connectivity::network_and_containers(player)?;
    connectivity::on_the_wire(player, hosts)?;
    tables::arp_proxy(player, hosts)?;
    tables::neighbor_and_fdb(player)?;
    store::show_records(player)?;
    gossip::join_and_leave(player, hosts)?;
    tables::cleanup(player)?;
    standalone::point_to_point(player, hosts)?;
    standalone::multicast(player, hosts)
}
