//! Compares an overlay between two Docker hosts with Swarm's, and with one that is built by hand.

use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use testkit::{Host, Sandbox, TestDaemon};

use super::docker::{self, Docker};
use super::lab::{self, Container, Lab, NO_BRIDGE_FILTER, PUBLIC_NAME};
use super::progress::Progress;
use super::report::Row;
use super::traffic::{PORT, Route};
use super::{lookup, sample};
use crate::Error;

const SWARM: &str = "Swarm";
const HAND_BUILT: &str = "Hand-built VXLAN";

/// Two Docker hosts, each with a container on the overlay `net`.
struct Overlay<'h> {
    client: Container,
    server: Container,
    address: IpAddr,
    dockers: [Docker<'h>; 2],
}

impl<'h> Overlay<'h> {
    fn trunkline([first, second]: [&TestDaemon<'h>; 2]) -> Result<Self, Error> {
        first.ok(["cluster", "init", "--encrypted=false"])?;
        second.ok(["cluster", "join", &first.ok(["cluster", "token", "-q", "--client-only"])?])?;

        let dockers = [Docker::start(first.host())?, Docker::start(second.host())?];
        for docker in &dockers {
            docker.ok("network create -d trunkline-overlay --ipam-driver trunkline net")?;
        }
        Self::with_containers(dockers)
    }

    fn swarm(hosts: &'h [Host; 2]) -> Result<Self, Error> {
        let manager = Docker::start(&hosts[0])?;
        let worker = Docker::start(&hosts[1])?;
        manager.ok("swarm init --advertise-addr eth0")?;
        let token = manager.ok("swarm join-token -q worker")?;
        worker.ok(&format!("swarm join --token {token} {}", manager.ok("info -f {{.Swarm.NodeAddr}}")?))?;
        manager.ok("network create -d overlay --attachable net")?;

        Self::with_containers([manager, worker])
    }

    fn with_containers(dockers: [Docker<'h>; 2]) -> Result<Self, Error> {
        let client = dockers[0].container("net", "client")?;
        let server = dockers[1].container("net", "server")?;
        let address = lookup::reach(&client, "server")?;
        Ok(Self { client, server, address, dockers })
    }

    fn route(&self) -> Route<'_> {
        Route { client: &self.client.netns, server: &self.server.netns, address: self.address }
    }

    /// Times `docker run` until the container on the other host has connected to `name`.
    fn time_new_container(&self, name: &str) -> Result<Duration, Error> {
        let time = sample::time(|| {
            self.dockers[1].run("net", name)?;
            lookup::reach(&self.client, name)
        })?;
        self.dockers[1].ok(&format!("rm -f {name}"))?;
        Ok(time)
    }
}

pub(super) fn measure(lab: &Lab, progress: &Progress, rounds: u16) -> Result<Vec<Row>, Error> {
    let own_hosts = [lab.host(11)?, lab.host(12)?];
    let swarm_hosts = [lab.host(21)?, lab.host(22)?];
    let plain_hosts = [lab.host(31)?, lab.host(32)?];
    let (first, _first_dns) = docker::start_trunkline(&own_hosts[0])?;
    let (second, _second_dns) = docker::start_trunkline(&own_hosts[1])?;
    let overlays = [Overlay::trunkline([&first, &second])?, Overlay::swarm(&swarm_hosts)?];

    let client = build_by_hand(&plain_hosts[0], "10.0.0.1", lab::address(32))?;
    let server = build_by_hand(&plain_hosts[1], "10.0.0.2", lab::address(31))?;
    let by_hand = Route { client: &client, server: &server, address: [10, 0, 0, 2].into() };

    progress.step("Overlay traffic");
    let mut rows = measure_traffic(lab, rounds, &overlays, by_hand)?;

    progress.step("The hosts' own traffic");
    let pairs = [(&own_hosts, 12), (&swarm_hosts, 22), (&plain_hosts, 32)];
    let [own, swarm, by_hand] = sample::short(rounds, &pairs, |([client, server], last)| {
        let client = Sandbox::open(&client.path())?;
        let server = Sandbox::open(&server.path())?;
        Route { client: &client, server: &server, address: lab::address(*last) }.transfer()
    })?;
    rows.push(Row::rate("The hosts' own TCP", SWARM, [own, swarm]));
    rows.push(Row::rate("The hosts' own TCP", HAND_BUILT, [own, by_hand]));

    progress.step("Lookups and new containers");
    let names = measure_names(rounds, &overlays)?;

    // A policy adds rules to the hosts and changes how names resolve, so it comes last.
    progress.step("Overlay traffic with a policy");
    isolate(lab, &first, &overlays[0])?;
    let times = sample::short(rounds, &overlays, |overlay| overlay.route().transfer())?;
    rows.push(Row::rate("Overlay TCP with a policy", "Swarm, without one", times));

    rows.extend(names);
    Ok(rows)
}

/// Turns off br_netfilter on a Swarm host and in the namespaces of its overlays, where Docker leaves it on.
fn turn_off_bridge_filter(host: &Host) -> Result<(), Error> {
    // Docker 29.10 has moved these namespaces into a directory of their own.
    let namespaces = "$(findmnt -rn -t nsfs -o TARGET | grep -E '/netns/(1-|overlay/)')";
    lab::shell(host, NO_BRIDGE_FILTER)?;
    lab::shell(host, &format!("all={namespaces}; for n in $all; do nsenter --net=$n sh -ec '{NO_BRIDGE_FILTER}'; done"))
}

/// Measures all alternatives in the same rounds, so that their rows share one figure for Trunkline.
fn measure_traffic(lab: &Lab, rounds: u16, overlays: &[Overlay<'_>; 2], by_hand: Route<'_>) -> Result<Vec<Row>, Error> {
    let unfiltered_hosts = [lab.host(41)?, lab.host(42)?];
    let unfiltered = Overlay::swarm(&unfiltered_hosts)?;
    for host in &unfiltered_hosts {
        turn_off_bridge_filter(host)?;
    }

    let routes = [overlays[0].route(), overlays[1].route(), by_hand, unfiltered.route()];
    let transfers = sample::short(rounds, &routes, Route::transfer)?;
    let datagrams = sample::short(rounds, &routes, Route::datagram)?;

    let mut rows = Vec::new();
    for (position, alternative) in [(1, SWARM), (2, HAND_BUILT)] {
        rows.push(Row::rate("Overlay TCP", alternative, [transfers[0], transfers[position]]));
        rows.push(Row::time("Overlay UDP packet", alternative, [datagrams[0], datagrams[position]]));
    }
    rows.push(Row::rate("Overlay TCP", "Swarm without br_netfilter", [transfers[0], transfers[3]]));
    Ok(rows)
}

fn measure_names(rounds: u16, overlays: &[Overlay<'_>; 2]) -> Result<Vec<Row>, Error> {
    let remote = sample::short(rounds, overlays, |overlay| lookup::time(&overlay.client, "server"))?;
    let public = sample::short(rounds, overlays, |overlay| lookup::time(&overlay.client, PUBLIC_NAME))?;

    let mut count = 0;
    let [reachable] = sample::steps(rounds, overlays, |overlay| {
        count += 1;
        Ok([overlay.time_new_container(&format!("new{count}"))?])
    })?;

    Ok(vec![
        Row::time("`docker run` until reachable by name", SWARM, reachable),
        Row::time("Lookup of a remote container", "Docker's resolver", remote),
        Row::time("Lookup of a public name", "Docker's resolver", public),
    ])
}

/// Connects a new container to a VXLAN tunnel. The host gets the one rule that egress would need.
fn build_by_hand(host: &Host, address: &str, remote: IpAddr) -> Result<Sandbox, Error> {
    let container = Sandbox::new()?;
    let netns = container.path().display().to_string();
    let script = format!(
        "ip link add br0 up type bridge
         ip link add vxlan0 up master br0 type vxlan id 9 dstport 4789 remote {remote}
         ip link add veth0 up mtu 1450 master br0 type veth peer eth0 mtu 1450 netns {netns}
         nsenter --net={netns} sh -ec 'ip address add {address}/24 dev eth0; ip link set eth0 up'
         nft 'add table nat; add chain nat egress {{ type nat hook postrouting priority 100; }}'
         nft add rule nat egress ip saddr 10.0.0.0/24 masquerade"
    );
    // This host has no Docker that would load br_netfilter.
    lab::shell(host, NO_BRIDGE_FILTER)?;
    lab::shell(host, &script)?;
    Ok(container)
}

/// Isolates all containers in both directions, except for the measured port.
fn isolate(lab: &Lab, daemon: &TestDaemon<'_>, overlay: &Overlay<'_>) -> Result<(), Error> {
    let policy = serde_json::json!({
        "apiVersion": "trunkline/v1",
        "kind": "NetworkPolicy",
        "metadata": { "name": "bench" },
        "spec": {
            "networks": ["net"],
            "containerSelector": {},
            "ingress": [{ "from": [{ "containerSelector": {} }], "ports": [{ "port": PORT }] }],
            "egress": [{ "to": [{ "containerSelector": {} }], "ports": [{ "port": PORT }] }],
        },
    });
    // The command returns once every host enforces the policy.
    daemon.ok(["policy", "apply", "-f", &lab.write("policy.yaml", &policy.to_string())?])?;

    let web_server = (overlay.address, 80).into();
    if overlay.client.netns.enter(|| TcpStream::connect_timeout(&web_server, Duration::from_secs(1)))?.is_ok() {
        return Err(Error::Other("the policy is not in force".into()));
    }
    Ok(())
}
