//! Compares the encrypted overlay with containers that are routed through a WireGuard tunnel.
//!
//! The containers are plain namespaces, because Docker would take minutes to start in an emulated machine.

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;
use std::time::Duration;

use testkit::{Host, Sandbox, TestDaemon};

use super::lab::{self, Lab};
use super::progress::Progress;
use super::report::Row;
use super::sample;
use super::traffic::Route;
use crate::Error;

/// The names of the contenders, in the order of the arrays in [`Results`].
pub(super) const CONTENDERS: [&str; 3] = ["Trunkline", "Plain WireGuard", "Tuned WireGuard"];

/// The container addresses on the first and the second host of each contender.
const ADDRESSES: [[u8; 4]; 2] = [[10, 0, 1, 2], [10, 0, 2, 2]];

/// Applies the setting that Trunkline gives its own WireGuard interfaces.
const TUNE: &str = "echo 100000 >/sys/class/net/wg0/gro_flush_timeout";

/// The medians of each contender.
pub(super) struct Results {
    pub(super) transfers: [Duration; 3],
    pub(super) datagrams: [Duration; 3],
    pub(super) round_trips: [Duration; 3],
    /// The average size of the frames that the server received during the transfers, in bytes.
    pub(super) frame_sizes: [u64; 3],
}

impl Results {
    /// Returns the rows for the table of `compare`. The tuning affects only bulk TCP.
    pub(super) fn rows(&self) -> Vec<Row> {
        let [_, plain, tuned] = CONTENDERS;
        vec![
            Row::rate("Encrypted TCP", plain, [self.transfers[0], self.transfers[1]]),
            Row::rate("Encrypted TCP", tuned, [self.transfers[0], self.transfers[2]]),
            Row::time("Encrypted UDP packet", plain, [self.datagrams[0], self.datagrams[1]]),
            Row::time("Encrypted round trip", plain, [self.round_trips[0], self.round_trips[1]]),
        ]
    }

    /// Returns a paragraph that states the frame sizes.
    pub(super) fn describe_frames(&self) -> String {
        let [own, plain, tuned] = self.frame_sizes;
        format!(
            "In encrypted TCP transfers, received frames average {own} bytes with Trunkline,\n\
             {plain} with plain WireGuard and {tuned} with tuned WireGuard.\n"
        )
    }
}

/// Returns whether the kernel can create WireGuard interfaces.
pub(super) fn is_supported() -> Result<bool, Error> {
    let mut command = Command::new("unshare");
    command.args(["--net", "ip", "link", "add", "wg0", "type", "wireguard"]);
    match lab::output(&mut command) {
        Ok(_) => Ok(true),
        // See `__rtnl_newlink` in net/core/rtnetlink.c.
        Err(Error::Program { reason, .. }) if reason.contains("Unknown device type") => Ok(false),
        Err(error) => Err(error),
    }
}

/// Takes `samples` samples of each kind of traffic.
pub(super) fn measure(lab: &Lab, progress: &Progress, samples: u16) -> Result<Results, Error> {
    let own_hosts = [lab.host(11)?, lab.host(12)?];
    let plain_hosts = [lab.host(21)?, lab.host(22)?];
    let tuned_hosts = [lab.host(31)?, lab.host(32)?];
    let mut daemons = [start_daemon(&own_hosts[0])?, start_daemon(&own_hosts[1])?];
    let containers =
        [build_overlay(&daemons)?, build_tunnel(lab, &plain_hosts, 21)?, build_tunnel(lab, &tuned_hosts, 31)?];
    for host in &tuned_hosts {
        lab::shell(host, TUNE)?;
    }

    let routes = containers.each_ref().map(|[client, server]| Route { client, server, address: ADDRESSES[1].into() });
    for route in &routes {
        wait_for_reply(route)?;
    }
    // Traffic does not pass through the daemons, and their background work would count as instructions.
    for daemon in &mut daemons {
        daemon.kill9()?;
    }

    progress.step("Encrypted traffic");
    let [transfers] = sample::steps(samples, &routes, |route| Ok([route.short_transfer()?]))?;
    let mut frame_sizes = [0; 3];
    for (size, route) in frame_sizes.iter_mut().zip(&routes) {
        *size = average_frame_size(route.server)?;
    }

    let [datagrams, round_trips] =
        sample::steps(samples, &routes, |route| Ok([route.datagram()?, route.round_trip()?]))?;
    Ok(Results { transfers, datagrams, round_trips, frame_sizes })
}

fn start_daemon(host: &Host) -> Result<TestDaemon<'_>, Error> {
    Ok(TestDaemon::start_with(host, &["--host-name", host.name()])?)
}

/// Forms a cluster, and returns a container on each host.
fn build_overlay(daemons: &[TestDaemon<'_>; 2]) -> Result<[Sandbox; 2], Error> {
    let [first, second] = daemons;
    first.ok(["cluster", "init"])?;
    first.ok("network create -d overlay -o encrypted=true --subnet 10.0.0.0/22 net".split(' '))?;
    second.ok(["cluster", "join", &first.ok(["cluster", "token", "-q", "--client-only"])?])?;

    let containers = [Sandbox::new()?, Sandbox::new()?];
    for (end, daemon) in daemons.iter().enumerate() {
        let address = Ipv4Addr::from(ADDRESSES[end]);
        let netns = containers[end].path();
        daemon.ok(format!("network connect --ip {address} net {}", netns.display()).split(' '))?;
    }
    Ok(containers)
}

/// Routes between a new container on each host through WireGuard. The hosts get the one rule that egress would need.
///
/// Their addresses on the LAN end with `first` and the next number.
fn build_tunnel(lab: &Lab, hosts: &[Host; 2], first: u8) -> Result<[Sandbox; 2], Error> {
    let keys = [lab.path(&format!("{first}-1.key")), lab.path(&format!("{first}-2.key"))];
    for key in &keys {
        lab::shell(&hosts[0], &format!("umask 077; wg genkey >{}", key.display()))?;
    }

    let containers = [Sandbox::new()?, Sandbox::new()?];
    for (end, other) in [(0, 1), (1, 0)] {
        let netns = containers[end].path().display().to_string();
        let address = Ipv4Addr::from(ADDRESSES[end]);
        let key = keys[end].display();
        let peer_address = Ipv4Addr::from(ADDRESSES[other]);
        let peer_key = keys[other].display();
        let peer_host = lab::address(first + other as u8);
        let script = format!(
            "ip link add wg0 up type wireguard
             wg set wg0 private-key {key} listen-port 51820 \
                 peer $(wg pubkey <{peer_key}) allowed-ips {peer_address} endpoint {peer_host}:51820
             ip route add {peer_address} dev wg0
             ip link add veth0 up mtu 1420 type veth peer eth0 mtu 1420 netns {netns}
             ip address add 10.0.0.1 peer {address} dev veth0
             nsenter --net={netns} sh -ec 'ip address add {address} peer 10.0.0.1 dev eth0; ip link set eth0 up
                 ip route add default via 10.0.0.1'
             nft 'add table nat; add chain nat egress {{ type nat hook postrouting priority 100; }}'
             nft add rule nat egress oifname eth0 ip saddr 10.0.0.0/22 masquerade"
        );
        hosts[end].forward()?;
        lab::shell(&hosts[end], &script)?;
    }
    Ok(containers)
}

fn wait_for_reply(route: &Route<'_>) -> Result<(), Error> {
    let script = r#"for _ in $(seq 30); do ping -c 1 -W 1 "$0" && exit; sleep 1; done; exit 1"#;
    let mut command = Command::new("sh");
    command.args(["-c", script, &route.address.to_string()]);
    route.client.enter(|| lab::output(&mut command))??;
    Ok(())
}

/// Returns the average size of all frames that a container has received, in bytes.
fn average_frame_size(container: &Sandbox) -> Result<u64, Error> {
    const PATH: &str = "/proc/thread-self/net/dev";
    let text = container.enter(|| fs::read_to_string(PATH))?.map_err(Error::io(format!("read {PATH}")))?;
    parse_frame_size(&text).ok_or_else(|| Error::Other(format!("{PATH} shows no frames on eth0")))
}

/// Divides the first two counters of `eth0`, which are the received bytes and packets (proc_net(5)).
fn parse_frame_size(text: &str) -> Option<u64> {
    let mut counters = text.lines().find_map(|line| line.trim_start().strip_prefix("eth0:"))?.split_whitespace();
    let bytes: u64 = counters.next()?.parse().ok()?;
    bytes.checked_div(counters.next()?.parse().ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_size_counts_only_what_eth0_received() {
        let text = " veth0: 500 5 0 0 0 0 0 0 70 1\n  eth0: 42000 3 0 0 0 0 0 0 132 2\n";
        assert_eq!(parse_frame_size(text), Some(14000));
        assert_eq!(parse_frame_size("  eth0: 0 0 0 0 0 0 0 0 132 2\n"), None);
    }
}
