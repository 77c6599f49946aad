//! Times Docker's commands with Trunkline's macvlan driver and with the built-in one.

use std::time::Duration;

use testkit::{DnsServer, Dockerd, Host, TestDaemon};

use super::lab::{self, Container, Lab};
use super::progress::Progress;
use super::report::Row;
use super::sample;
use crate::Error;

pub(super) const BUILT_IN: &str = "Docker's macvlan";

/// A Docker Engine on its usual socket.
pub(super) struct Docker<'h>(Dockerd<'h>);

impl<'h> Docker<'h> {
    pub(super) fn start(host: &'h Host) -> Result<Self, Error> {
        Ok(Self(Dockerd::start_with(host, &["--host", "unix:///run/docker.sock"])?))
    }

    /// Runs `docker` with whitespace-separated arguments.
    pub(super) fn ok(&self, line: &str) -> Result<String, Error> {
        Ok(self.0.docker_ok(line.split_whitespace())?)
    }

    /// Starts a web server on `network`.
    pub(super) fn run(&self, network: &str, name: &str) -> Result<String, Error> {
        self.ok(&format!("run -d --network {network} --name {name} busybox httpd -f"))
    }

    /// Starts a web server on `network`, and opens its container.
    pub(super) fn container(&self, network: &str, name: &str) -> Result<Container, Error> {
        self.run(network, name)?;
        Container::of(&self.ok(&format!("inspect -f {{{{.State.Pid}}}} {name}"))?)
    }
}

/// Starts Trunkline's services for a host that runs Docker.
pub(super) fn start_trunkline(host: &Host) -> Result<(TestDaemon<'_>, DnsServer<'_>), Error> {
    let arguments = ["--docker-plugins", "/run/docker/plugins", "--host-name", host.name()];
    let daemon = TestDaemon::start_with(host, &arguments)?;
    let dns = DnsServer::start(&daemon, &[])?;
    Ok((daemon, dns))
}

pub(super) fn measure(lab: &Lab, progress: &Progress, rounds: u16, networks: u16) -> Result<Vec<Row>, Error> {
    let hosts = [lab.host(11)?, lab.host(12)?];
    let _trunkline = start_trunkline(&hosts[0])?;
    let contenders = [
        (Docker::start(&hosts[0])?, "trunkline-macvlan --ipam-driver trunkline"),
        (Docker::start(&hosts[1])?, "macvlan"),
    ];
    for (number, (docker, driver)) in contenders.iter().enumerate() {
        docker.ok(&format!("network create -d {driver} -o parent=eth0 --subnet 10.60.{number}.0/24 lan"))?;
    }

    progress.step("docker run and rm");
    // Trunkline keeps an address for each name, so a repeated name would skip the allocation.
    let mut count = 0;
    let [run, remove] = sample::steps(rounds, &contenders, |(docker, _)| {
        count += 1;
        let run = sample::time(|| docker.run("lan", &format!("new{count}")))?;
        Ok([run, sample::time(|| docker.ok(&format!("rm -f new{count}")))?])
    })?;

    let mut totals = [Duration::ZERO; 2];
    for network in 0..networks {
        if network % 5 == 0 {
            progress.step(&format!("Networks with containers: {network} of {networks}"));
        }
        for contender in sample::turns(network, contenders.len()) {
            let (docker, driver) = &contenders[contender];
            totals[contender] += fill_network(docker, driver, network)?;
        }
    }

    Ok(vec![
        Row::time("`docker run -d`", BUILT_IN, run),
        Row::time("`docker rm -f`", BUILT_IN, remove),
        Row::time(&format!("{networks} networks and {} containers", networks * 5 / 2), BUILT_IN, totals),
    ])
}

/// Times the creation of a network with two or three containers, on a parent interface of its own.
fn fill_network(docker: &Docker<'_>, driver: &str, number: u16) -> Result<Duration, Error> {
    let name = format!("lan{number}");
    lab::shell(docker.0.host(), &format!("ip link add {name} up type veth peer {name}p; ip link set {name}p up"))?;

    sample::time(|| {
        docker.ok(&format!("network create -d {driver} -o parent={name} --subnet 10.61.{number}.0/24 {name}"))?;
        for container in 0..2 + number % 2 {
            docker.run(&name, &format!("{name}-{container}"))?;
        }
        Ok(())
    })
}
