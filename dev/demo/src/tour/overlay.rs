//! The README's overlay example, the kernel tables behind it, and a fault for `explain` to find.

use testkit::Error;

use crate::player::{Player, no_packet_loss};
use crate::runtime::Runtime;

const CREATE_NETWORK: &str = "docker network create -d trunkline-overlay --ipam-driver trunkline app";
const START_SERVER: &str = "docker run -d --name db --network app busybox sleep 3600";
const PING_SERVER: &str = "docker run --rm --network app busybox ping -c 1 db";
const START_CLIENT: &str = "docker run -d --name client --network app busybox sleep 3600";

/// The deliberate fault, which drops the packets of the encrypted overlay.
const FIREWALL: &str = "table ip fw { chain in { type filter hook input priority 0; udp dport 4799 drop; }; }";

pub(super) fn play(player: &mut Player<'_>) -> Result<(), Error> {
    let address = connect_hosts(player)?;
    show_tables(player, &address)?;
    explain_fault(player)
}

/// Returns the server's IP address.
fn connect_hosts(player: &mut Player<'_>) -> Result<String, Error> {
    player.section("VXLAN, WireGuard and etcd: an encrypted overlay connects two hosts");
    // The token and the advice about backups would fill the screen.
    player.print("host1$ trunkline cluster init");
    let token = player.on("host1").daemon()?.ok(["cluster", "init", "--quiet"])?;
    player.set_up(CREATE_NETWORK)?;
    player.set_up(START_SERVER)?;

    player.print("host2$ trunkline cluster join tl1-...");
    player.on("host2").daemon()?.ok(["cluster", "join", &token])?;
    // Each Docker has its own list of networks, so it needs the same command again. Trunkline's list is shared.
    if player.runtime() == Runtime::Docker {
        player.set_up(CREATE_NETWORK)?;
    }
    let ping = player.run(&format!("{PING_SERVER} | grep -e from -e loss"))?.stdout;
    player.expect("a container on host2 reaches the one on host1 by its name", no_packet_loss(&ping));

    // The reply is printed as "64 bytes from 10.0.0.2: ...".
    let reply = ping.split_once("from ").and_then(|(_, rest)| rest.split_once(':'));
    let (address, _) = reply.unwrap_or_default();
    Ok(address.to_owned())
}

fn show_tables(player: &mut Player<'_>, address: &str) -> Result<(), Error> {
    player.section("ARP proxy and forwarding database: how host2 finds that container");
    player.on("host2").set_up(START_CLIENT)?;

    let enter = "nsenter --net=$(trunkline network inspect -f '{{.netns}}' app)";
    let neighbors = player.expect_eventually(
        &format!("{enter} ip neigh show dev vxlan0"),
        "vxlan0 answers ARP requests itself, from a permanent neighbor entry",
        &[&format!("{address} lladdr "), "PERMANENT"],
    )?;
    let mac = neighbors.stdout.split_whitespace().nth(2).unwrap_or_default();
    player.expect_eventually(
        &format!("{enter} bridge fdb show | grep dst"),
        "a permanent forwarding entry maps that MAC address to host1's end of the tunnel",
        &[&format!("{mac} dev vxlan0 dst"), "self permanent"],
    )?;
    Ok(())
}

fn explain_fault(player: &mut Player<'_>) -> Result<(), Error> {
    player.section("Troubleshooting: break the tunnel with a firewall rule, and let Trunkline find it");
    player.on("host1").run(&format!("nft '{FIREWALL}'"))?;

    let report = player.on("host2").run("trunkline explain client db")?;
    let reports_rule = !report.success() && report.stdout.contains("udp dport 4799 drop");
    player.expect("explain finds the rule on the other host", reports_rule);
    Ok(())
}
