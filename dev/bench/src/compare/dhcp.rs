//! Times new Podman containers that get their addresses by DHCP, from Trunkline and from netavark's DHCP proxy.

use std::time::Duration;
use std::{panic, thread};

use testkit::{DnsServer, Podman, TestDaemon};

use super::lab::Lab;
use super::progress::Progress;
use super::report::Row;
use super::{podman, sample};
use crate::Error;

const CONTAINERS: usize = 10;

/// The options of the network that `trunkline setup` creates.
const TRUNKLINE: &str = "-d trunkline-macvlan -o dhcp=true -o mdns=true -o host_access=true -o accept_ra=true";
const NETAVARK: &str = "-d macvlan";

pub(super) fn measure(progress: &Progress) -> Result<Vec<Row>, Error> {
    Ok(vec![
        compare(progress, "new containers with DHCP", Lab::with_default_router)?,
        compare(progress, "new containers with DHCP, no ping", Lab::new)?,
    ])
}

fn compare(progress: &Progress, task: &str, new_lab: fn() -> Result<Lab, Error>) -> Result<Row, Error> {
    progress.step(&format!("Starting {task}"));
    // dnsmasq stops pinging after a burst of new clients, so each contender needs a router of its own.
    let times = [start_all(&new_lab()?, TRUNKLINE)?, start_all(&new_lab()?, NETAVARK)?];
    Ok(Row::time(&format!("{CONTAINERS} {task}"), "netavark's DHCP proxy", times))
}

/// Returns the time that it takes to create a network with `flags`, and to start the containers on it together.
///
/// The creation counts, because Trunkline asks the router for an offer then. dnsmasq pings only a few new addresses in
/// a row, so that request spares one of the containers its wait.
fn start_all(lab: &Lab, flags: &str) -> Result<Duration, Error> {
    let host = lab.host(11)?;
    let daemon = TestDaemon::start(&host)?;
    let _dns = DnsServer::start(&daemon, &[])?;
    let podman = Podman::start(&daemon, &podman::plugin(&daemon))?;
    let _proxy = podman.start_dhcp_proxy()?;
    // Podman's first container also prepares its storage.
    podman.ok("run --rm --network none busybox busybox true")?;

    let time = sample::time(|| {
        podman.ok(&format!("network create {flags} -o parent=eth0 lan"))?;
        thread::scope(|scope| {
            let mut threads = Vec::new();
            for number in 0..CONTAINERS {
                let podman = &podman;
                let line = format!("run -d --name new{number} --network lan busybox sleep 1000");
                threads.push(scope.spawn(move || podman.ok(&line)));
            }
            for thread in threads {
                thread.join().unwrap_or_else(|payload| panic::resume_unwind(payload))?;
            }
            Ok::<(), Error>(())
        })
    })?;
    podman.ok("rm -af -t 0")?;
    Ok(time)
}
