//! The hosts, daemons and Consul server of the overlay demo.

use testkit::{ConsulOptions, ConsulServer, Dockerd, Error, Host, ServerLocation, StoreServer, Switch, TestDaemon};

use crate::docker;
use crate::player::{Player, print_line};

const TOPOLOGY: &str = "
This demo replays the article \"Deep dive into Docker Overlay Networks: Part 2\".
Each host is a private network namespace, and your own Docker daemon is not used. All hosts share one switch:

   consul 192.168.56.5   docker0 192.168.56.11   docker1 192.168.56.12   demo 192.168.56.20
         Consul          Docker and Trunkline    Docker and Trunkline        serf agent

   lone0 192.168.56.31    lone1 192.168.56.32
   Docker and Trunkline   Docker and Trunkline (these two do not use Consul)

Starting Consul, Docker and Trunkline.";

/// The demo's hosts, connected to one switch.
pub(super) struct Hosts {
    _switch: Switch,
    consul: Host,
    pub(super) docker0: Host,
    pub(super) docker1: Host,
    /// The first of two standalone hosts, which use embedded stores.
    lone0: Host,
    pub(super) lone1: Host,
    /// The host that runs `serf agent`.
    pub(super) demo: Host,
}

impl Hosts {
    pub(super) fn build() -> Result<Self, Error> {
        let switch = Switch::plain()?;
        let join = |name: &str, last: u8| Host::joined(name, &switch, &format!("192.168.56.{last}/24"));
        let consul = join("consul", 5)?;
        let demo = join("demo", 20)?;
        let docker0 = join("docker0", 11)?;
        let docker1 = join("docker1", 12)?;
        let lone0 = join("lone0", 31)?;
        let lone1 = join("lone1", 32)?;
        Ok(Self { _switch: switch, consul, docker0, docker1, lone0, lone1, demo })
    }
}

/// The servers that run on the demo's hosts.
pub(super) struct Fixture<'h> {
    _consul: ConsulServer<'h>,
    _engines: Vec<Dockerd<'h>>,
    /// One daemon per container host. The [`Player`] takes them when the demo starts.
    pub(super) daemons: Vec<TestDaemon<'h>>,
}

impl<'h> Fixture<'h> {
    pub(super) fn start(hosts: &'h Hosts) -> Result<Self, Error> {
        let site = ServerLocation::on(&hosts.consul, [192, 168, 56, 5].into());
        let consul = ConsulServer::start_with(site, ConsulOptions::default())?;

        // With Docker's former prefix, the article's queries find the records without any change.
        let url = consul.url();
        let shared = ["--advertise", "eth0", "--store", &url, "--store-prefix", "docker/network/v1.0"];
        let standalone = ["--advertise", "eth0"];
        let daemons = vec![
            docker::start_daemon(&hosts.docker0, &shared)?,
            docker::start_daemon(&hosts.docker1, &shared)?,
            docker::start_daemon(&hosts.lone0, &standalone)?,
            docker::start_daemon(&hosts.lone1, &standalone)?,
        ];
        for host in [&hosts.docker0, &hosts.docker1] {
            host.configure("hosts", "127.0.0.1 localhost\n192.168.56.5 consul")?;
        }

        let engines = docker::start(&[&hosts.docker0, &hosts.docker1, &hosts.lone0, &hosts.lone1])?;
        Ok(Self { _consul: consul, _engines: engines, daemons })
    }
}

pub(super) fn introduce() {
    print_line(TOPOLOGY);
}

/// Prints the initial cluster state.
pub(super) fn show(player: &mut Player<'_>) -> Result<(), Error> {
    player.section("Two hosts with a shared store");
    player.on("docker0").expect_output(
        "trunkline status --verbose",
        "the daemon is running and uses Consul",
        &["consul"],
    )?;
    player.on("docker1").expect_eventually(
        "trunkline host ls",
        "both hosts are listed",
        &["docker0", "docker1", "alive"],
    )?;
    Ok(())
}
