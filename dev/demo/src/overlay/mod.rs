//! The overlay demo: two hosts that share an etcd store, observed by a `serf agent`.

mod connectivity;
mod dhcp_dns;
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
    ("ping", "iputils-ping"),
    ("tcpdump", "tcpdump"),
    ("etcd", "etcd-server"),
    ("etcdctl", "etcd-client"),
    ("serf", "serf"),
    ("jq", "jq"),
    ("nft", "nftables"),
    ("dnsmasq", "dnsmasq-base"),
];

pub(super) fn overlay() -> Result<u8, Error> {
    if let Some(line) = super::prerequisites::programs_missing(PROGRAMS) {
        crate::print_error(&line);
        return Ok(1);
    }
    let started = Instant::now();
    let hosts = fixture::Hosts::build()?;
    let mut fixture = Fixture::start(&hosts)?;
    let mut player = Player::new(std::mem::take(&mut fixture.daemons));
    if let Err(error) = play(&mut player, &hosts, &fixture) {
        player.record_abort(&error);
    }
    Ok(player.summary(started.elapsed()))
}

fn play(player: &mut Player<'_>, hosts: &fixture::Hosts, fixture: &Fixture<'_>) -> Result<(), Error> {
    fixture::show(player)?;
    connectivity::network_and_containers(player)?;
    connectivity::on_the_wire(player, hosts)?;
    tables::arp_proxy(player, hosts)?;
    tables::neighbor_and_fdb(player)?;
    store::show_records(player, hosts, fixture)?;
    gossip::join_and_leave(player, hosts)?;
    tables::egress(player)?;
    tables::cleanup(player, hosts)?;
    dhcp_dns::across_hosts(player, hosts)?;
    standalone::point_to_point(player, hosts)?;
    standalone::multicast(player, hosts)
}
