//! Runs the background checks. See `design/background-checks.md`.
//!
//! Each check has a thread, so that a silent DHCP server does not delay the others. A round tests a fixed number of
//! subjects in rotation, plus a fixed number of those that have failed. No check reads the store.

mod lan;
pub(crate) mod on_request;
pub(crate) mod tunnel;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use model::view::Finding;
use model::{FindingCode, Subject};
pub use tunnel::PeerQuery;

use crate::Error;
use crate::context::Context;
use crate::managers::alarms::{Check, Verdict};
use crate::managers::dhcp::server_check;
use crate::managers::set::Managers;

/// Pause between rounds, and therefore between the checks of a subject that has failed.
const ROUND_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of subjects that a round takes from the rotation.
const ROTATION_BATCH: usize = 2;
/// Maximum number of failed subjects that a round checks again.
const SUSPECT_BATCH: usize = 4;
/// Maximum number of subjects that a round considers in order to find applicable ones.
const MAX_CANDIDATES: usize = 64;

/// Starts the checks. Tunnels are tested only if there is a `query` for contacting other hosts.
pub(crate) fn start_monitor(
    cx: &Arc<Context>,
    managers: &Arc<Managers>,
    query: Option<PeerQuery>,
) -> Result<(), Error> {
    let start = |name, check, period, query| {
        let monitor = Monitor { cx: Arc::clone(cx), managers: Arc::clone(managers), check, query };
        cx.threads.spawn(name, move || monitor.run(period))
    };

    if query.is_some() {
        start("check-tunnel", Check::Tunnel, 2, query)?;
    }
    start("check-mac", Check::MacFilter, 4, None)?;
    start("check-dhcp", Check::DhcpServer, 12, None)?;
    start("check-gateway", Check::Gateway, 2, None)?;
    start("check-dns", Check::DnsUpstream, 1, None)?;
    Ok(())
}

struct Monitor {
    cx: Arc<Context>,
    managers: Arc<Managers>,
    check: Check,
    query: Option<PeerQuery>,
}

impl Monitor {
    /// Runs until shutdown. The rotation advances every `period` rounds.
    fn run(&self, period: u64) {
        let alarms = &self.managers.alarms;
        // Starting at this host's ID keeps the hosts from all testing the same peer at once.
        let mut cursor = self.cx.this_host.id.to_string();
        let mut round = 0_u64;

        while alarms.sleep(ROUND_INTERVAL) {
            round += 1;
            let suspects = alarms.suspects(self.check);
            for subject in suspects.iter().take(SUSPECT_BATCH) {
                self.test(subject);
            }

            if round.is_multiple_of(period) {
                rotate(&self.subjects(), &mut cursor, |subject| {
                    if suspects.iter().any(|suspect| suspect == subject) {
                        return false;
                    }
                    self.test(subject)
                });
            }
        }
    }

    fn subjects(&self) -> BTreeSet<String> {
        let Self { cx, managers, .. } = self;
        match self.check {
            Check::Tunnel => cx.registry.lock().hosts.keys().map(ToString::to_string).collect(),
            Check::MacFilter => lan::parents(cx),
            Check::DhcpServer | Check::Gateway => server_check::leased_networks(cx),
            Check::DnsUpstream => managers.dns.unresponsive_upstreams().iter().map(ToString::to_string).collect(),
        }
    }

    /// Checks `subject` and records the result. Returns whether the check applied to it.
    fn test(&self, subject: &str) -> bool {
        let Self { cx, managers, .. } = self;
        if cx.threads.is_stopping() {
            return true;
        }

        let verdict = match self.check {
            Check::Tunnel => self.query.as_ref().and_then(|query| tunnel::check_tunnel(cx, managers, query, subject)),
            Check::MacFilter => lan::check_parent(cx, subject),
            Check::DhcpServer => managers.dhcp.check_server(cx, subject),
            Check::Gateway => managers.dhcp.check_gateway(cx, subject),
            Check::DnsUpstream => subject.parse().ok().and_then(|server| check_upstream(managers, server)),
        };
        let is_applicable = verdict.is_some();

        // Shutdown cuts exchanges short, which looks like a failure.
        if !cx.threads.is_stopping() {
            managers.alarms.record(cx, self.check, subject, verdict.unwrap_or(Verdict::NotApplicable));
        }
        is_applicable
    }
}

/// Calls `test` for the subjects that follow `cursor`, wrapping around, until it has returned `true` for a batch.
fn rotate(subjects: &BTreeSet<String>, cursor: &mut String, mut test: impl FnMut(&str) -> bool) {
    let (later, earlier): (Vec<&String>, Vec<&String>) = subjects.iter().partition(|subject| **subject > *cursor);
    let mut tested = 0;
    for subject in later.into_iter().chain(earlier).take(MAX_CANDIDATES) {
        cursor.clone_from(subject);
        if test(subject) {
            tested += 1;
        }
        if tested == ROTATION_BATCH {
            return;
        }
    }
}

/// Reports an upstream server that the DNS server has found to be unresponsive.
fn check_upstream(managers: &Managers, server: SocketAddr) -> Option<Verdict> {
    if !managers.dns.unresponsive_upstreams().contains(&server) {
        return None;
    }

    let name = if server.port() == 53 { server.ip().to_string() } else { server.to_string() };
    let problem = format!(
        "upstream DNS server {name} is not responding; hint: check that it is running and reachable from this \
         host, or replace it in /etc/resolv.conf or the DHCP server's settings"
    );
    Some(Verdict::Confirmed(Finding::new(FindingCode::DnsUpstreamUnreachable, Subject::Dns, name, problem)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rotation_reaches_every_subject_with_bounded_work_per_round() {
        let subjects: BTreeSet<String> = (0..1000).map(|n| format!("{n:04}")).collect();
        for suffix in ["", "00"] {
            let mut cursor = "0500".to_owned();
            let mut tested = BTreeSet::new();
            for _ in 0..500 {
                let mut considered = 0;
                let mut applicable = 0;
                rotate(&subjects, &mut cursor, |subject| {
                    considered += 1;
                    subject.ends_with(suffix) && {
                        applicable += 1;
                        tested.insert(subject.to_owned());
                        true
                    }
                });
                assert!(considered <= MAX_CANDIDATES);
                assert!(applicable <= ROTATION_BATCH);
            }
            assert_eq!(tested.len(), subjects.iter().filter(|subject| subject.ends_with(suffix)).count());
        }
    }
}
