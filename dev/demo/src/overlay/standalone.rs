//! Demonstrates VXLAN without a shared store: point-to-point, and with an underlay multicast group.

use testkit::Error;

use super::super::player::Player;
use super::CREATE_OVERLAY;
use super::connectivity::Tcpdump;
use super::fixture::Hosts;

pub(super) fn point_to_point(player: &mut Player<'_>, hosts: &Hosts) -> Result<(), Error> {
    player.section("Point-to-point VXLAN with a static peer");
    player.note("lone0 and lone1 each use an embedded store and share no state");
    let create = |remote: &str, range: &str| {
        format!(
            "{CREATE_OVERLAY} --internal --subnet 192.168.88.0/24 --ip-range {range} \
             -o remote={remote} -o vxlanid_list=88 p2p"
        )
    };
    connect_hosts(
        player,
        hosts,
        "p2p",
        &[create("192.168.56.32", "192.168.88.0/25"), create("192.168.56.31", "192.168.88.128/25")],
    )
}

pub(super) fn multicast(player: &mut Player<'_>, hosts: &Hosts) -> Result<(), Error> {
    player.section("VXLAN with multicast discovery");
    let create = |range: &str| {
        format!(
            "{CREATE_OVERLAY} --internal --subnet 192.168.89.0/24 --ip-range {range} \
             -o group=239.1.1.1 -o parent=eth0 -o vxlanid_list=89 mcast"
        )
    };
    connect_hosts(player, hosts, "mcast", &[create("192.168.89.0/25"), create("192.168.89.128/25")])
}

/// Creates matching networks on two standalone hosts and pings between them.
fn connect_hosts(player: &mut Player<'_>, hosts: &Hosts, name: &str, create: &[String; 2]) -> Result<(), Error> {
    for (host, line) in ["lone0", "lone1"].into_iter().zip(create) {
        player.on(host).expect_id(line, "a local network is created")?;
    }
    player
        .on("lone0")
        .expect_id(&format!("docker run -d --net {name} --name near busybox sleep 3600"), "the container starts")?;
    player
        .on("lone1")
        .expect_id(&format!("docker run -d --net {name} --name far busybox sleep 3600"), "a second container starts")?;
    let inspect = player.run("docker inspect -f '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' far")?;
    let address = inspect.stdout.trim();
    let tcpdump = Tcpdump::start(&hosts.lone1, None, "-pni eth0 'port 4789'")?;
    player
        .on("lone0")
        .expect_ping(&format!("docker exec near ping -A -c 3 {address}"), "the remote container is reachable")?;
    let lines = tcpdump.lines();
    for line in lines.iter().take(6) {
        player.observe("tcpdump", line);
    }
    player.expect(
        "without a shared store, ARP requests travel through the tunnel",
        lines.iter().any(|l| l.contains("ARP, Request")),
    );
    if name == "mcast" {
        player.expect(
            "the first ARP request is sent to the multicast group",
            lines.iter().any(|l| l.contains("> 239.1.1.1.4789")),
        );
    }
    for host in ["lone0", "lone1"] {
        player.on(host).expect_output("docker rm -f $(docker ps -qa)", "the container is removed", &[])?;
        player.expect_output(&format!("docker network rm {name}"), "the network is removed", &[])?;
        player.expect_output("trunkline check", "no problems are found", &[])?;
    }
    Ok(())
}
