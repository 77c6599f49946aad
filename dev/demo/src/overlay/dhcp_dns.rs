//! Demonstrates DHCP addresses and DNS resolution across hosts.

use testkit::{DhcpServer, DnsServer, Error, until};

use super::super::player::Player;
use super::fixture::Hosts;

pub(super) fn across_hosts(player: &mut Player<'_>, hosts: &Hosts) -> Result<(), Error> {
    player.section("DHCP addresses and DNS across hosts");
    player.note("The demo host serves DHCP for 192.168.56.100-110; docker0 and docker1 run `trunkline dns`");
    let server = DhcpServer::dnsmasq(&hosts.demo, "192.168.56.100,192.168.56.110,2m", &[])?;
    let mut dns_servers = Vec::new();
    for host in ["docker0", "docker1"] {
        dns_servers.push(DnsServer::start(player.on(host).daemon()?, &[])?);
    }
    player.on("docker0").expect_id(
        "trunkline network create -o parent=eth0 -o dhcp=true -o dns=true lan",
        "the network gets its subnet from DHCP",
    )?;
    let run = "trunkline run -d --net lan --name web sleep 3600";
    player.expect_id(run, "the container starts")?;
    let list = "trunkline endpoint ls --filter name=web --format {{.addresses}}";
    let first = player.expect_output(list, "the container gets its IP address from DHCP", &["192.168.56.1"])?.stdout;
    player.expect("the lease includes the container name", server.leases().contains(" web "));
    player.on("docker1").expect_eventually("trunkline network ls", "the network is visible on docker1", &["lan"])?;
    player.expect_id("trunkline run -d --net lan --name client sleep 3600", "a container starts on docker1")?;
    expect_resolves(player, "client can reach web by name")?;

    player.note("Restart the daemons and DNS servers, then recreate the container");
    for host in ["docker0", "docker1"] {
        player.on(host).daemon()?.restart()?;
    }
    dns_servers.iter_mut().try_for_each(DnsServer::restart)?;
    player.on("docker0").expect_output("trunkline rm -f web", "the container is removed", &["web"])?;
    player.expect_id(run, "the container is recreated")?;
    let again = player.run(list)?.stdout;
    player.expect("the container keeps its IP address", first == again);
    expect_resolves(player, "the name still resolves")?;

    player.on("docker1").expect_output("trunkline rm -f client", "client is removed", &[])?;
    player.on("docker0").expect_output(
        "trunkline rm -f web && trunkline network rm lan",
        "web and the network are removed",
        &[],
    )?;
    player.expect("web keeps its lease, in case it returns", server.leases().contains(" web "));
    player.expect_output("trunkline check", "no problems are found", &[])?;
    Ok(())
}

fn expect_resolves(player: &mut Player<'_>, description: &str) -> Result<(), Error> {
    let ping = "trunkline exec client ping -c 1 web";
    // The DNS servers were just started and may not be ready.
    let daemon = player.on("docker1").daemon()?;
    until("the DNS server responds", || daemon.shell(ping).is_ok_and(|output| output.success()));
    player.expect_ping(ping, description).map(drop)
}
