//! Compares Trunkline with Podman's own macvlan driver, DNS server and rootless networking.

use std::path::PathBuf;

use testkit::{DnsServer, Podman, Sandbox, TestDaemon};

use super::lab::{self, Container, Lab, PUBLIC_NAME};
use super::progress::Progress;
use super::report::Row;
use super::traffic::{PORT, Route};
use super::{lookup, sample};
use crate::Error;

const LAN: &str = "-o parent=eth0 --subnet 192.168.56.0/24 --ip-range 192.168.56.128/25";

/// Gives the host's sockets room for a whole transfer. Otherwise pasta drops what a new socket cannot take yet, and the
/// container spends seconds in retransmission timeouts. pasta opens its sockets in advance, so this must come first.
const LARGE_SEND_BUFFERS: &str = "echo 4096 16777216 16777216 >/proc/sys/net/ipv4/tcp_wmem";

pub(super) fn measure(lab: &Lab, progress: &Progress, rounds: u16) -> Result<Vec<Row>, Error> {
    let host = lab.host(11)?;
    let daemon = TestDaemon::start(&host)?;
    let podman = Podman::start(&daemon, &plugin(&daemon))?;
    let _dns = DnsServer::start(&daemon, &[])?;

    let drivers = ["trunkline-macvlan", "macvlan"];
    for (number, driver) in drivers.iter().enumerate() {
        host.wire(&format!("lan{number}"), &host, &format!("peer{number}"))?;
        podman
            .ok(&format!("network create -d {driver} -o parent=lan{number} --subnet 10.60.{number}.0/24 {driver}0"))?;
    }

    progress.step("podman run and rm");
    let mut count = 0;
    let [run, remove] = sample::steps(rounds, &drivers, |driver| {
        count += 1;
        let run = sample::time(|| start(&podman, &format!("--network {driver}0 --name new{count}")))?;
        Ok([run, sample::time(|| podman.ok(&format!("rm -f -t 0 new{count}")))?])
    })?;

    progress.step("Lookups");
    let mut rows = measure_names(&podman, rounds)?;
    rows.push(Row::time("`podman run -d`", "netavark's macvlan", run));
    rows.push(Row::time("`podman rm -f`", "netavark's macvlan", remove));
    Ok(rows)
}

fn measure_names(podman: &Podman<'_>, rounds: u16) -> Result<Vec<Row>, Error> {
    podman.ok(&format!("network create -d trunkline-macvlan -o dns=true {LAN} lan"))?;
    // aardvark-dns serves only bridge networks.
    podman.ok("network create bridged")?;

    let clients = [
        container(podman, "--network lan --network-alias web")?,
        container(podman, "--network bridged --network-alias web")?,
    ];
    for client in &clients {
        lookup::reach(client, "web")?;
    }

    let mut rows = Vec::new();
    for (task, name) in [("Lookup of a local container", "web"), ("Lookup of a public name", PUBLIC_NAME)] {
        rows.push(Row::time(
            task,
            "aardvark-dns",
            sample::short(rounds, &clients, |client| lookup::time(client, name))?,
        ));
    }
    podman.ok("rm -af -t 0")?;
    Ok(rows)
}

pub(super) fn measure_rootless(lab: &Lab, progress: &Progress, rounds: u16) -> Result<Vec<Row>, Error> {
    let host = lab.host(11)?;
    lab::shell(&host, LARGE_SEND_BUFFERS)?;

    let config = lab.write("trunkline.toml", r#"rootless = [{ network = "lan", users = ["alice"] }]"#)?;
    let daemon = TestDaemon::start_with(&host, &["--config", &config])?;
    let podman = Podman::start_rootless(&daemon, &plugin(&daemon))?;
    daemon.ok(format!("network create {LAN} lan").split(' '))?;
    podman.ok("network create -d trunkline-macvlan -o network=lan lan")?;

    let peer = Sandbox::open(&lab.host(12)?.path())?;
    let own = container(&podman, &format!("--network lan --ip {}", lab::address(200)))?.netns;
    let pasta = container(&podman, &format!("--network pasta -p {PORT}:{PORT}"))?.netns;
    let outbound = [&own, &pasta].map(|client| Route { client, server: &peer, address: lab::address(12) });
    let inbound = [
        Route { client: &peer, server: &own, address: lab::address(200) },
        Route { client: &peer, server: &pasta, address: lab::address(11) },
    ];

    progress.step("Rootless traffic");
    let rows = vec![
        Row::rate("Rootless TCP, sending", "pasta", sample::short(rounds, &outbound, Route::transfer)?),
        Row::rate("Rootless TCP, receiving", "pasta", sample::short(rounds, &inbound, Route::transfer)?),
        Row::time("Rootless round trip", "pasta", sample::short(rounds, &outbound, Route::round_trip)?),
    ];
    podman.ok("rm -af -t 0")?;
    Ok(rows)
}

pub(super) fn plugin(daemon: &TestDaemon<'_>) -> PathBuf {
    daemon.program().with_file_name("trunkline-netavark")
}

/// Starts a web server and returns its container's ID.
fn start(podman: &Podman<'_>, flags: &str) -> Result<String, Error> {
    Ok(podman.ok(&format!("run -d --cap-add NET_BIND_SERVICE {flags} busybox busybox httpd -f"))?)
}

fn container(podman: &Podman<'_>, flags: &str) -> Result<Container, Error> {
    let id = start(podman, flags)?;
    Container::of(&podman.ok(&format!("inspect -f {{{{.State.Pid}}}} {id}"))?)
}
