//! The default demo: macvlan, a VLAN trunk with ipvlan, a VXLAN overlay and `explain`, on a simulated LAN.

mod trunk;

use std::fs;
use std::path::Path;
use std::time::Instant;

use testkit::{DnsServer, Error, Host, Lan, Ping, TestDaemon};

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
    192.168.1.1          192.168.1.20     192.168.1.10     192.168.1.11
         |                    |                |                |
    -----+--------------------+----------------+----------------+-----  LAN";

const NEXT_STEPS: &str = "
Try next:
    cargo xtask demo --shell   Type your own Docker commands on these hosts
    cargo xtask demo lan       See macvlan, ipvlan L2 and L3, and 802.1Q trunks in depth
    cargo xtask demo overlay   See VXLAN's ARP proxy, the records in etcd, and Serf's events
    cargo xtask demo --web     Open a live map of three hosts";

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
    let lan = Lan::new()?;
    let first = start_daemon(&lan.host1)?;
    let second = start_daemon(&lan.host2)?;
    let _dns = [DnsServer::start(&first, &[])?, DnsServer::start(&second, &[])?];

    let mut player = Player::new(vec![first, second]);
    if let Err(error) = play(&mut player, &lan) {
        player.record_abort(&error);
    }
    let code = player.summary(started.elapsed());
    if code != 0 {
        return Ok(code);
    }

    for line in NEXT_STEPS.lines() {
        player.print(line);
    }
    if let Some(path) = svg_path {
        let image = svg::render(player.transcript());
        fs::write(path, image).map_err(|error| format!("failed to write {}: {error}", path.display()))?;
    }
    Ok(code)
}

/// Starts a host's daemon, and writes the page that its containers serve.
fn start_daemon(host: &Host) -> Result<TestDaemon<'_>, Error> {
    let name = host.name();
    // Each test host has a private /run.
    host.run("sh", ["-c", &format!("mkdir /run/www && echo 'Hello from {name}' > /run/www/index.html")])?;
    TestDaemon::start_with(host, &["--host-name", name])
}

fn play(player: &mut Player<'_>, lan: &Lan) -> Result<(), Error> {
    serve_lan(player, &lan.laptop)?;
    trunk::play(player, lan)?;
    connect_hosts(player)?;
    show_tables(player)?;
    explain_fault(player)
}

fn serve_lan(player: &mut Player<'_>, laptop: &Host) -> Result<(), Error> {
    player.section("macvlan, DHCP and mDNS: a web server gets its own address, name and port 80");
    player.set_up("trunkline network create -d macvlan -o parent=eth0 -o dhcp=true -o mdns=true lan")?;
    player.set_up("trunkline run -d --name web --net lan -p 80:8096 busybox httpd -f -p 8096 -h /run/www")?;
    let address = leased_address(player)?;

    let is_resolved = mdns::resolve(laptop, "web", &address)?;
    player.expect("the laptop finds web.local with multicast DNS", is_resolved);
    let fetch = "curl -sS http://web.local";
    // `run -d` returns before the server listens.
    laptop.run("sh", ["-c", &format!("{fetch} --retry 10 --retry-delay 1 --retry-connrefused")])?;
    let response = player.run_on(laptop, fetch)?;
    player.expect("another machine opens http://web.local", response.stdout.contains(PAGE));

    player.section("Kernel forwarding: kill the daemon while the laptop pings the container");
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
    player.section("VXLAN, WireGuard and etcd: an encrypted overlay connects two hosts");
    // The token and the advice about backups would fill the screen.
    player.print("host1$ trunkline cluster init");
    let token = player.on("host1").daemon()?.ok(["cluster", "init", "--quiet"])?;
    player.print("host2$ trunkline cluster join tl1-...");
    player.on("host2").daemon()?.ok(["cluster", "join", &token])?;

    player.set_up("trunkline network create -d overlay --subnet 10.0.0.0/24 app")?;
    player.set_up("trunkline run -d --name api --net app --ip 10.0.0.2 busybox httpd -f -h /run/www")?;
    player.on("host1").set_up("trunkline run -d --name client --net app sleep 3600")?;

    let fetch = "trunkline exec client curl -sS -m 10 http://api";
    player.expect_eventually(fetch, "the client reaches the server by name, over WireGuard", &["Hello from host2"])?;
    Ok(())
}

fn show_tables(player: &mut Player<'_>) -> Result<(), Error> {
    player.section("ARP proxy and forwarding database: how host1 finds the server");
    let enter = "nsenter --net=$(trunkline network inspect -f '{{.netns}}' app)";
    player.expect_output(
        &format!("{enter} ip neigh show dev vxlan0"),
        "vxlan0 answers ARP requests itself, from a permanent neighbor entry",
        &["10.0.0.2 lladdr 02:42:0a:00:00:02 PERMANENT"],
    )?;
    player.expect_output(
        &format!("{enter} bridge fdb show | grep dst"),
        "a permanent forwarding entry leads that MAC address to host2's end of the tunnel",
        &["02:42:0a:00:00:02 dev vxlan0 dst", "self permanent"],
    )?;
    Ok(())
}

fn explain_fault(player: &mut Player<'_>) -> Result<(), Error> {
    player.section("explain: break the tunnel with an nftables rule, and ask why");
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
