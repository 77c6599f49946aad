//! Demonstrates the overlay's ARP proxy, neighbor and forwarding tables, and cleanup.

use testkit::Error;

use super::super::player::Player;
use super::connectivity::Tcpdump;
use super::fixture::Hosts;

/// Returns the path of the overlay namespace on the selected host.
fn namespace(player: &mut Player<'_>) -> Result<String, Error> {
    let output = player.run("overns=$(trunkline network inspect -f '{{.netns}}' demonet); echo $overns")?;
    Ok(output.stdout.trim().to_owned())
}

pub(super) fn arp_proxy(player: &mut Player<'_>, hosts: &Hosts) -> Result<(), Error> {
    player.section("ARP requests are answered locally");
    player.on("docker1").expect_output(
        "docker run -d --net demonet --name fresh busybox sleep 3600",
        "a container starts on docker1",
        &[],
    )?;
    let empty = player.run("docker exec fresh ip neigh show")?;
    player.expect("the container's neighbor table is empty", empty.success() && empty.stdout.trim().is_empty());
    let there = namespace(player.on("docker0"))?;
    let here = namespace(player.on("docker1"))?;
    let far = Tcpdump::start(&hosts.docker0, Some(&there), "-pni any arp")?;
    let near = Tcpdump::start(&hosts.docker1, Some(&here), "-peni any arp")?;
    player.on("docker1").expect_ping("docker exec fresh ping -c 1 192.168.0.100", "C0 is reachable")?;
    let far = far.lines();
    let near = near.lines();
    for line in &far {
        player.observe("docker0's overlay", line);
    }
    for line in &near {
        player.observe("docker1's overlay", line);
    }
    let requested = near.iter().any(|line| line.contains("Request who-has 192.168.0.100"));
    let answered =
        near.iter().any(|line| line.contains("In") && line.contains("192.168.0.100 is-at 02:42:c0:a8:00:64"));
    player.expect("vxlan0 on docker1 answers the ARP request", requested && answered);
    let crossed = far.iter().any(|line| line.contains("who-has 192.168.0.100 tell"));
    player.expect("the request never reaches docker0", !crossed);
    player.expect_output("docker rm -f fresh", "the container is removed", &[]).map(drop)
}

pub(super) fn neighbor_and_fdb(player: &mut Player<'_>) -> Result<(), Error> {
    player.section("Neighbor and forwarding tables");
    let overlay = namespace(player.on("docker1"))?;
    let inside = |command: &str| format!("nsenter --net={overlay} {command}");
    player.expect_output(
        &inside("ip neigh show dev vxlan0"),
        "C0 has a permanent neighbor entry",
        &["192.168.0.100 lladdr 02:42:c0:a8:00:64 PERMANENT"],
    )?;
    player.on("docker0").expect_id(
        "docker run -d --ip 192.168.0.200 --net demonet --name C1 busybox sleep 3600",
        "C1 starts on docker0",
    )?;
    player.on("docker1").expect_eventually(
        &inside("ip neigh show dev vxlan0"),
        "C1 has a neighbor entry before any traffic is sent",
        &["192.168.0.200 lladdr 02:42:c0:a8:00:c8 PERMANENT", "192.168.0.100"],
    )?;
    player.expect_output(
        &inside("ip -d link show vxlan0"),
        "vxlan0 is attached to br0 and acts as an ARP proxy",
        &["vxlan id 256", "local 192.168.56.12", "dstport 4789", "nolearning", "proxy", "master br0", "mtu 1450"],
    )?;
    player.expect_output(
        &inside("bridge fdb show dev vxlan0"),
        "both MAC addresses map to the VTEP of docker0",
        &["02:42:c0:a8:00:64 dst 192.168.56.11", "02:42:c0:a8:00:c8 dst 192.168.56.11", "self permanent"],
    )?;
    player.expect_output(
        "trunkline peers demonet",
        "both containers are listed as peers",
        &["C0", "C1", "192.168.56.11"],
    )?;
    player.note("Trunkline restores entries that are deleted manually");
    player.expect_output(&inside("bridge fdb del 02:42:c0:a8:00:c8 dev vxlan0"), "the entry is deleted", &[])?;
    player.expect_eventually(
        &inside("bridge fdb show dev vxlan0"),
        "the entry is restored",
        &["02:42:c0:a8:00:c8 dst 192.168.56.11"],
    )?;
    player.expect_ping("docker exec D0 ping -A -c 2 192.168.0.200", "C1 is reachable").map(drop)
}

pub(super) fn cleanup(player: &mut Player<'_>) -> Result<(), Error> {
    player.section("Remove the last container and its overlay namespace");
    let overlay = namespace(player.on("docker1"))?;
    player.expect_output("docker rm -f D0", "the last container on docker1 is removed", &[])?;
    player.expect_eventually(
        &format!("test -e {overlay} || echo removed"),
        "the overlay namespace on docker1 is removed",
        &["removed"],
    )?;
    player.expect_output("docker network rm demonet", "docker1 leaves the network", &[])?;
    player.on("docker0").expect_output("docker rm -f C0", "C0 is removed", &[])?;
    player.expect_output("docker network rm demonet", "docker0 leaves the network, which removes it", &[])?;

    for host in ["docker0", "docker1"] {
        let count = "echo $({ trunkline network ls -q; trunkline endpoint ls -q; } | wc -l) left.";
        player.on(host).expect_eventually(count, "no network or endpoint is left", &["0 left."])?;
        player.expect_output("trunkline check", "the kernel state matches the store", &[])?;
        let mut links = player.daemon()?.host().links()?;
        links.sort_unstable();
        player.expect(&format!("{host} has only its original interfaces"), links == ["docker0", "eth0", "lo"]);
    }
    Ok(())
}
