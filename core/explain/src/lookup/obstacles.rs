//! Explains why a container cannot send or receive at all, or cannot be found by its name.

use model::web::Scheme;
use model::{FindingCode, PortProtocol};

use super::containers::{details, on_host};
use super::shared::Shared;
use crate::context::RequestContext;
use crate::inventory::{Found, PathEnd, Site};
use crate::lookup::{known, lan};
use crate::observer::{Container, NetworkMode, RunState, Selector, Space};
use crate::report::{Cause, Step, StepKind};

/// The most published ports to check for a collision.
const MAX_COMPARED_PORTS: usize = 4;
/// The exit codes after `docker stop`: success, SIGKILL and SIGTERM.
const STOP_CODES: [i32; 3] = [0, 137, 143];

impl Found {
    /// Reports a container that is not running or has no network.
    pub(crate) fn obstacle(&self, cx: &RequestContext<'_>) -> Option<Step> {
        self.stopped(cx).or_else(|| self.disconnected(cx))
    }

    pub(crate) fn stopped(&self, cx: &RequestContext<'_>) -> Option<Step> {
        let name = &self.container.name;
        let fail = |state: &str| {
            Step::failed(StepKind::Process, Cause::ContainerStopped, self.place(cx), format!("{name} {state}"))
        };

        let start = self.run(cx, "start");
        Some(match &self.container.state {
            RunState::Running => return None,
            RunState::Created => fail("was created, but never started").with_fix(start),
            RunState::Exited(code) if STOP_CODES.contains(code) => {
                fail(&format!("is stopped (exit code {code})")).with_fix(start)
            }
            RunState::Exited(code) => fail(&format!("has exited with code {code}")).with_fix(self.read_logs(cx)),
            RunState::Restarting(code) => {
                fail(&format!("keeps restarting, and last exited with code {code}")).with_fix(self.read_logs(cx))
            }
            RunState::OutOfMemory => {
                fail("was killed because it ran out of memory").with_fix("Raise its memory limit, and start it again")
            }
            RunState::FailedToStart(error) => match self.port_collision(cx) {
                Some((port, other)) => fail(&format!("failed to start, and {other} publishes its port {port}"))
                    .note(error)
                    .with_fix(self.avoid_collision(cx, port, &other)),
                None => fail("failed to start").note(error).with_fix("Correct that error, and start it again"),
            },
        })
    }

    /// Returns the fix for a `port` of the host that `other` has. On a LAN, the web port needs no mapping.
    fn avoid_collision(&self, cx: &RequestContext<'_>, port: u16, other: &str) -> String {
        let Container { name, networks, .. } = &self.container;
        let is_on_lan = lan::networks(cx).any(|network| networks.contains(&network.name));
        match self.container.target_of(PortProtocol::Tcp, port) {
            Some(target) if is_on_lan && port == Scheme::of_port(target).default_port() => {
                format!("Replace that mapping of {name} with the label trunkline.port={target}, and recreate it")
            }
            _ => format!("Recreate {name} with another port of the host, or stop {other}"),
        }
    }

    /// Returns a port of the host that this container needs, and the running container that has it.
    fn port_collision(&self, cx: &RequestContext<'_>) -> Option<(u16, String)> {
        for ports in self.container.published.iter().take(MAX_COMPARED_PORTS) {
            for other in on_host(cx, &self.host, Selector::Port(ports.protocol, ports.host)) {
                if other.is_running() && other.container.target_of(ports.protocol, ports.host).is_some() {
                    return Some((ports.host, other.container.name));
                }
            }
        }
        None
    }

    fn disconnected(&self, cx: &RequestContext<'_>) -> Option<Step> {
        let Container { name, space, addresses, networks, mode, .. } = &self.container;
        let is_connected = networks.iter().any(|network| network != "none");
        if !matches!(space, Some(Space::Unmanaged(..))) || !addresses.is_empty() || is_connected {
            return None;
        }

        let summary = format!("{name} is running, but is not connected to any network");
        let step = Step::failed(StepKind::Interface, Cause::ContainerDisconnected, self.place(cx), summary);
        // Connecting it by hand would lose the addresses and aliases that the migration has saved.
        if let NetworkMode::Network(network) = mode
            && known::finding(cx, FindingCode::MigrationUnfinished, network).is_some()
        {
            return Some(step.with_fix(format!("To finish the migration, run `trunkline network migrate {network}`")));
        }
        Some(match mode {
            NetworkMode::Network(network) => step
                .note(format!("It was created on network {network}"))
                .with_fix(self.run(cx, &format!("network connect {network}"))),
            NetworkMode::Shared => step
                .note("It shares the network of another container, which has stopped or restarted since")
                .with_fix(format!("Make sure that the other container is running. {}", self.run(cx, "restart"))),
            NetworkMode::Orphaned(command) => {
                let fix = command.as_ref().map(|command| cx.run_in(&Site::host(&self.host), "", command));
                step.note("It shares the network of a container that has been removed or recreated")
                    .with_fix(fix.unwrap_or_else(|| format!("Recreate {name}")))
            }
            NetworkMode::Host | NetworkMode::None => step.with_fix(format!("Recreate {name} with a network")),
        })
    }

    /// Reports that `source` cannot resolve `name`, which this container has, because they share no network.
    pub(crate) fn out_of_reach(&self, cx: &RequestContext<'_>, source: &PathEnd<'_>, name: &str) -> Option<Step> {
        // Without the store, this host cannot tell which networks a container of another host is on.
        if self.host != cx.inventory.this && known::lacks_store(cx, &cx.inventory.this) {
            return None;
        }

        let container = &self.container;
        let own = details(cx, source);
        let neighbor = own.filter(|own| own.host == self.host && own.container.runtime == container.runtime);
        if let Some(neighbor) = &neighbor
            && container.networks_with_names().any(|network| neighbor.container.networks.contains(network))
        {
            return None;
        }

        let host = cx.inventory.host_name(&self.host);
        let shared = Shared::find(cx, source, &self.end(cx));
        let (note, fix) = match (&neighbor, container.networks_with_names().next()) {
            _ if container.mode == NetworkMode::Host => {
                (format!("uses the network of {host}"), format!("Connect to the address of {host} instead"))
            }
            _ if container.mode == NetworkMode::Shared => {
                ("shares the network of another container".into(), "Use the name of that container instead".into())
            }
            _ if let Some(shared) = shared => {
                (format!("does not have that name on network {}", shared.network), shared.advice(0))
            }
            (Some(neighbor), Some(network)) => {
                (format!("is on network {network}"), neighbor.run(cx, &format!("network connect {network}")))
            }
            (Some(_), None) => (
                "is only on the default bridge, which has no names".into(),
                "Create a network, and connect both containers to it".into(),
            ),
            (None, _) => (
                format!("runs on {host}, and is on no Trunkline network"),
                "Connect both to one Trunkline network, or publish the port and use the host's address".into(),
            ),
        };

        let summary = format!("{} cannot resolve {name}, because they share no network with DNS", source.name);
        let step = Step::failed(StepKind::Dns, Cause::Isolated, cx.place(source.site.as_ref()?), summary);
        Some(step.note(format!("{} {note}", container.name)).with_fix(fix))
    }
}
