//! The README's LAN example: a container gets an address from the router, and a `.local` name.

use testkit::{Error, Host, Ping};

use crate::mdns;
use crate::player::{Player, no_packet_loss};

const CREATE_NETWORK: &str = "docker network create -d trunkline-macvlan --ipam-driver trunkline \\
    -o parent=eth0 -o dhcp=true -o mdns=true -o host_access=true lan";
const START_SERVER: &str = "docker run -d --name web --network lan \\
    busybox sh -c 'echo Hello from the LAN > index.html && httpd -f'";
const PAGE: &str = "Hello from the LAN";

const PING_TIMEOUT_SECONDS: u32 = 60;

pub(super) fn play(player: &mut Player<'_>, laptop: &Host) -> Result<(), Error> {
    player.section("macvlan: a web server gets its own address from the router, and its own name");
    player.on("host1").set_up(CREATE_NETWORK)?;
    player.set_up(START_SERVER)?;
    let address = leased_address(player)?;

    let is_resolved = mdns::resolve(laptop, "web", &address)?;
    player.expect("the laptop resolves web.local with multicast DNS", is_resolved);
    let fetch = "curl -sS http://web.local";
    // `run -d` returns before the server listens.
    laptop.run("sh", ["-c", &format!("{fetch} --retry 10 --retry-delay 1 --retry-connrefused")])?;
    let response = player.run_on(laptop, fetch)?;
    player.expect("another machine reaches the container by its name", response.stdout.contains(PAGE));
    player.expect_eventually(&format!("curl -sS -m 5 http://{address}"), "its own host reaches it too", &[PAGE])?;

    kill_daemon(player, laptop, &address)
}

/// Returns the IP address of the only endpoint, without its prefix length.
fn leased_address(player: &mut Player<'_>) -> Result<String, Error> {
    let listing = player.daemon()?.shell("trunkline endpoint ls --format json")?.stdout;
    let endpoints: serde_json::Value = serde_json::from_str(&listing).unwrap_or_default();
    let leased = endpoints[0]["lease"]["address"].as_str().and_then(|address| address.split_once('/'));
    let (address, _) = leased.unwrap_or_default();
    player.expect(&format!("the router has leased {address} to the container"), address.starts_with("192.168.1."));
    Ok(address.to_owned())
}

fn kill_daemon(player: &mut Player<'_>, laptop: &Host, address: &str) -> Result<(), Error> {
    player.section("The kernel carries the traffic: kill Trunkline's daemon while the laptop pings");
    let mut ping = Ping::start(laptop, address, PING_TIMEOUT_SECONDS)?;
    let is_answered_before = ping.wait_for(10);
    player.daemon()?.kill9()?;
    let is_answered_during = ping.wait_for(50);
    player.daemon()?.launch()?;

    let statistics = ping.finish();
    for line in statistics.lines().filter(|line| line.contains("packet loss")) {
        player.print(line);
    }
    let is_lossless = is_answered_before && is_answered_during && no_packet_loss(&statistics);
    player.expect("no packet is lost during the crash and restart", is_lossless);
    Ok(())
}
