//! Probes the upstream servers in the background, so that the daemon can report those that are not responding.
//!
//! Silence is a problem only for a server that has responded to a probe before, or that has failed a container's
//! query. A host without external DNS therefore reports nothing until a container needs it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::exchange::Target;
use crate::health::Health;

/// Pause between rounds, and therefore between the probes of a server that is failing.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// Number of rounds between the probes of the other servers.
const IDLE_ROUNDS: u64 = 4;
/// Time to wait for the response to a probe, which covers one retransmission.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of consecutive unanswered probes after which a server is reported.
const REQUIRED_FAILURES: u32 = 3;
/// Maximum number of servers to watch, because DHCP leases can name any number.
const MAX_SERVERS: usize = 16;

/// The probe results of the host's default servers, and of any other server that recently failed a query.
#[derive(Debug, Default)]
pub(crate) struct Monitor(Mutex<BTreeMap<SocketAddr, Watched>>);

#[derive(Debug, Default)]
struct Watched {
    is_default: bool,
    has_responded: bool,
    failures: u32,
}

impl Monitor {
    /// Returns the servers that have ignored several probes in a row.
    pub(crate) fn unresponsive(&self) -> Vec<SocketAddr> {
        let servers = self.0.lock();
        servers.iter().filter(|(_, server)| server.failures >= REQUIRED_FAILURES).map(|(address, _)| *address).collect()
    }

    /// Probes the servers forever. `defaults` returns the default servers, or none if no container can use them.
    pub(crate) async fn run(&self, health: &Health, defaults: impl Fn() -> Vec<Target>) {
        for round in 0..u64::MAX {
            sleep(ROUND_INTERVAL).await;

            let mut probes = JoinSet::new();
            for target in self.select(health, defaults(), round.is_multiple_of(IDLE_ROUNDS)) {
                probes.spawn(async move {
                    let result = timeout(PROBE_TIMEOUT, target.query(&dns_core::probe())).await;
                    (target.address, matches!(result, Ok(Ok(_))))
                });
            }

            while let Some(Ok((address, responded))) = probes.join_next().await {
                self.record(health, address, responded);
            }
        }
    }

    /// Updates the set of watched servers, and returns `all` of them or only those that are failing.
    fn select(&self, health: &Health, defaults: Vec<Target>, all: bool) -> Vec<Target> {
        let is_default = |address: &SocketAddr| defaults.iter().any(|target| target.address == *address);
        let mut servers = self.0.lock();

        // Removing a server from the configuration resolves its problem.
        let removed = servers.iter().filter(|(address, server)| server.is_default && !is_default(address));
        for (address, _) in removed {
            health.forget(*address);
        }

        let others = health.recent_suspects().into_iter().filter(|target| !is_default(&target.address));
        let targets: Vec<Target> = defaults.iter().cloned().chain(others).take(MAX_SERVERS).collect();
        servers.retain(|address, _| targets.iter().any(|target| target.address == *address));

        let mut selected = Vec::new();
        for target in targets {
            let server = servers.entry(target.address).or_default();
            server.is_default = is_default(&target.address);
            if all || server.failures > 0 || health.is_suspect(target.address) {
                selected.push(target);
            }
        }
        selected
    }

    fn record(&self, health: &Health, address: SocketAddr, responded: bool) {
        if responded {
            health.record_response(address);
        }

        if let Some(server) = self.0.lock().get_mut(&address) {
            let is_suspect = health.is_suspect(address);
            // A server that was failing only as a suspect, and no longer is one, has answered a container's query.
            let is_up = responded || (!server.has_responded && server.failures > 0 && !is_suspect);
            server.has_responded |= is_up;
            let is_failure = !is_up && (server.has_responded || is_suspect);
            server.failures = if is_failure { server.failures.saturating_add(1) } else { 0 };
        }
    }
}

#[cfg(test)]
mod tests {
    use dns_core::upstream::Path;

    use super::*;

    #[test]
    fn only_configured_server_that_once_responded_is_reported() {
        let monitor = Monitor::default();
        let health = Health::default();
        let [worked, never] = [1, 2].map(|last| SocketAddr::from(([192, 0, 2, last], 53)));
        let round = |configured: &[SocketAddr], responding: Option<SocketAddr>| {
            let defaults = configured.iter().map(|address| Target {
                address: *address,
                tcp: false,
                path: Path::Host,
                relay: None,
            });
            for target in monitor.select(&health, defaults.collect(), true) {
                monitor.record(&health, target.address, responding == Some(target.address));
            }
            monitor.unresponsive()
        };
        for responding in [Some(worked), None, None] {
            assert!(round(&[worked, never], responding).is_empty());
        }
        assert_eq!(round(&[worked, never], None), [worked]);
        assert!(round(&[never], None).is_empty());
    }

    #[tokio::test]
    async fn server_that_has_answered_only_a_query_is_reported_when_it_fails_again() {
        let monitor = Monitor::default();
        let health = std::sync::Arc::new(Health::default());
        let address = SocketAddr::from(([127, 0, 0, 1], 9));
        let target = Target { address, tcp: false, path: Path::Host, relay: None };
        health.probe(&target, PROBE_TIMEOUT);
        monitor.select(&health, vec![target], true);
        monitor.record(&health, address, false);

        // The server answers a container while a probe that it has missed is still waiting.
        health.record_response(address);
        monitor.record(&health, address, false);

        for _ in 0..REQUIRED_FAILURES {
            assert!(monitor.unresponsive().is_empty());
            monitor.record(&health, address, false);
        }
        assert_eq!(monitor.unresponsive(), [address]);
    }
}
