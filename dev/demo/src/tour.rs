//! The default demo: a URL for a container, a daemon crash, an overlay and `explain`, on a simulated home LAN.

use std::fs;
use std::path::Path;
use std::time::Instant;

use testkit::{DhcpServer, DnsServer, Error, Host, Ping, Switch, TestDaemon};

use crate::player::{Player, no_packet_loss, print_line};
use crate::{mdns, prerequisites, svg};

const PROGRAMS: &[(&str, &str)] = &[
    ("ping", "iputils-ping"),
    ("curl", "curl"),
    ("dnsmasq", "dnsmasq-base"),
    ("busybox", "busybox-static"),
    ("etcd", "etcd-server"),
    ("nft", "nftables"),
    ("wireguard-go", "wireguard-go"),
];

const TOPOLOGY: &str = "
This demo runs in private network namespaces. Your own network is not changed.

    router (DHCP)        laptop           host1            host2
    192.168.1.1          192.168.1.50     192.168.1.10     192.168.1.11
         |                    |                |                |
    -----+--------------------+----------------+----------------+-----  LAN";

const PAGE: &str = "Hello from host1";
/// The deliberate fault, which drops the packets of the encrypted overlay.
const FIREWALL: &str = "table ip fw { chain in { type filter hook input priority 0; udp dport 4799 drop; }; }";
const PING_TIMEOUT_SECONDS: u32 = 60;

/// Runs the tour and returns its exit code. If it succeeds, saves the output to `svg_path`.
pub(super) fn run(svg_path: Option<&Path>) -> Result<u8, Box<dyn std::error::Error>> {
    if let Some(message) = prerequisites::programs_missing(PROGRAMS) {
        return Err(message.into());
    }
    let started = Instant::now();
    print_line(TOPOLOGY);
    let switch = Switch::plain()?;
    let router = Host::joined("router", &switch, "192.168.1.1/24")?;
    let laptop = add_host("laptop", &switch, "192.168.1.50/24")?;
    let host1 = add_host("host1", &switch, "192.168.1.10/24")?;
    let host2 = add_host("host2", &switch, "192.168.1.11/24")?;
    let _dhcp = DhcpServer::dnsmasq_with_defaults(&router, "192.168.1.100,192.168.1.199,12h")?;

    let first = TestDaemon::start_with(&host1, &["--host-name", host1.name()])?;
    let second = TestDaemon::start_with(&host2, &["--host-name", host2.name()])?;
    let _dns = [DnsServer::start(&first, &[])?, DnsServer::start(&second, &[])?];

    let mut player = Player::new(vec![first, second]);
    if let Err(error) = play(&mut player, &laptop) {
        player.record_abort(&error);
    }
    let code = player.summary(started.elapsed());
    if let Some(path) = svg_path.filter(|_| code == 0) {
        let image = svg::render(player.transcript());
        fs::write(path, image).map_err(|error| format!("failed to write {}: {error}", path.display()))?;
    }
    Ok(code)
}

fn add_host(name: &str, switch: &Switch, address: &str) -> Result<Host, Error> {
    let host = Host::joined(name, switch, address)?;
    host.add_route("0.0.0.0/0", "192.168.1.1")?;
    // Each test host has a private /run.
    host.run("sh", ["-c", &format!("mkdir /run/www && echo 'Hello from {name}' > /run/www/index.html")])?;
    Ok(host)
}

fn play(player: &mut Player<'_>, laptop: &Host) -> Result<(), Error> {
    serve_lan(player, laptop)?;
    connect_hosts(player)?;
    explain_fault(player)
}

fn serve_lan(player: &mut Player<'_>, laptop: &Host) -> Result<(), Error> {
    player.section("Give a web server its own address, name and port 80");
    let create = "trunkline network create -o parent=eth0 -o dhcp=true -o mdns=true lan";
    player.expect_id(create, "the network is created")?;
    let server = "trunkline run -d --name web --net lan -p 80:8096 busybox httpd -f -p 8096 -h /run/www";
    player.expect_id(server, "the server starts")?;
    let address = leased_address(player)?;

    let is_resolved = mdns::resolve(laptop, "web", &address)?;
    player.expect("the laptop finds web.local with multicast DNS", is_resolved);
    let fetch = "curl -sS http://web.local";
    // `run -d` returns before the server listens.
    laptop.run("sh", ["-c", &format!("{fetch} --retry 10 --retry-delay 1 --retry-connrefused")])?;
    let response = player.run_on(laptop, fetch)?;
    player.expect("another machine opens http://web.local", response.stdout.contains(PAGE));

    player.section("Kill the daemon while the laptop pings the container");
    let mut ping = Ping::start(laptop, &address, PING_TIMEOUT_SECONDS)?;
    let before = ping.wait_for(10);
    player.daemon()?.kill9()?;
    let during = ping.wait_for(50);
    player.daemon()?.launch()?;
    let statistics = ping.finish();
    for line in statistics.lines().filter(|line| line.contains("packet loss")) {
        player.print(line);
    }
    player.expect("no packet is lost during the crash and restart", before && during && no_packet_loss(&statistics));
    Ok(())
}

fn connect_hosts(player: &mut Player<'_>) -> Result<(), Error> {
    player.section("Connect two hosts with an encrypted overlay");
    // The token and the advice about backups would fill the screen.
    player.print("host1$ trunkline cluster init");
    let token = player.on("host1").daemon()?.ok(["cluster", "init", "--quiet"])?;
    player.print("host2$ trunkline cluster join tl1-...");
    player.on("host2").daemon()?.ok(["cluster", "join", &token])?;

    player.expect_id("trunkline network create -d overlay app", "the overlay is created")?;
    let server = "trunkline run -d --name api --net app busybox httpd -f -h /run/www";
    player.expect_id(server, "a server starts on host2")?;
    let client = "trunkline run -d --name client --net app sleep 3600";
    player.on("host1").expect_id(client, "a client starts on host1")?;

    let fetch = "trunkline exec client curl -sS -m 10 http://api";
    player.expect_eventually(fetch, "it reaches the server by name, over WireGuard", &["Hello from host2"])?;
    Ok(())
}

fn explain_fault(player: &mut Player<'_>) -> Result<(), Error> {
    player.section("Break the path with a firewall rule, and ask why");
    player.on("host2").run(&format!("nft '{FIREWALL}'"))?;

    let report = player.on("host1").run("trunkline explain client api:80")?;
    let names_rule = !report.success() && report.stdout.contains("udp dport 4799 drop");
    player.expect("explain finds the rule on the other host", names_rule);
    Ok(())
}

/// Returns the IP address of the only endpoint, without its prefix length.
fn leased_address(player: &mut Player<'_>) -> Result<String, Error> {
    let listing = player.daemon()?.shell("trunkline endpoint ls --format json")?.stdout;
    let endpoints: serde_json::Value = serde_json::from_str(&listing).unwrap_or_default();
    let leased = endpoints[0]["lease"]["address"].as_str().and_then(|address| address.split_once('/'));
    let (address, _) = leased.unwrap_or_default();
    player.expect(&format!("the router leased {address} to it"), address.starts_with("192.168.1."));
    Ok(address.to_owned())
}
