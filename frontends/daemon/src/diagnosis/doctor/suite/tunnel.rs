//! Tests that the traffic of the overlays that this host shares with another host can pass between them.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use engine::{Demand, Outcome, Tunnels};
use model::view::{Finding, HostView};
use model::{FindingCode, Problem, Subject};
use probe::underlay::{COMMON_MTUS, Fragmentation, Request, Session};

use super::{Test, every};
use crate::diagnosis::doctor::context::{RunContext, Scope};
use crate::diagnosis::doctor::peer;

/// Time to wait for a reply through WireGuard. It is short, so that it does not delay a shutdown.
const ECHO_TIMEOUT: Duration = Duration::from_secs(1);
/// Number of small echo requests, which allows for a repeated handshake.
const ECHO_ATTEMPTS: usize = 6;
/// The size that requests an echo without padding.
const SMALL_ECHO: u32 = 0;
/// Maximum number of VXLAN ports to test for one host.
const MAX_PORTS: usize = 4;
/// The number of times that the VXLAN probes must fail for a request, which cannot wait for the background.
const VXLAN_ATTEMPTS: usize = 3;

pub(super) const TEST: Test =
    Test { name: "tunnel", scope: Scope::Check, interval: every(10), retry: every(5), subjects, run };

fn subjects(cx: &RunContext<'_>) -> Vec<String> {
    if cx.app.engine.watched_revision().is_none() {
        return Vec::new();
    }

    let others = cx.hosts().iter().filter(|host| !host.this);
    if cx.is_background() {
        return others.map(|host| host.id.to_string()).collect();
    }
    others.filter(|host| cx.diagnosis().tunnels_to(&host.id).is_some()).map(|host| host.id.to_string()).collect()
}

fn run(cx: &RunContext<'_>, id: &str) -> Outcome {
    let diagnosis = cx.diagnosis();
    let Some(host) = cx.hosts().iter().find(|host| host.id.as_str() == id) else { return Outcome::NotApplicable };
    let Some(tunnels) = diagnosis.tunnels_to(&host.id) else { return Outcome::NotApplicable };
    if !cx.is_background() && diagnosis.explains(TEST.name, FindingCode::VxlanBlocked, Subject::Host, &host.name) {
        return Outcome::NotApplicable;
    }

    let path = Path { cx, host, tunnels };
    let vxlan = path.tunnels.vxlan.iter().take(MAX_PORTS).map(|(port, demand)| path.test_vxlan(*port, demand));
    super::combine(vxlan.chain(path.tunnels.wireguard.iter().map(|demand| path.test_wireguard(demand))))
}

/// The way to another host.
struct Path<'a> {
    cx: &'a RunContext<'a>,
    host: &'a HostView,
    tunnels: Tunnels,
}

impl Path<'_> {
    /// Reports a failure. In the background, it must repeat, which leaves time to notice a host that is down.
    fn fail(&self, finding: Finding) -> Outcome {
        if self.cx.is_background() { Outcome::Failed(finding.into()) } else { Outcome::Confirmed(finding.into()) }
    }

    fn test_vxlan(&self, port: u16, demand: &Demand) -> Outcome {
        let is_blocked = |result: &Result<Option<Finding>, String>| {
            let Ok(Some(finding)) = result else { return false };
            finding.code == FindingCode::VxlanBlocked
        };
        let mut result = self.probe_vxlan(port, demand);
        for _ in 1..VXLAN_ATTEMPTS {
            if is_blocked(&result) && !self.cx.is_background() {
                result = self.probe_vxlan(port, demand);
            }
        }

        let Tunnels { local, remote, .. } = &self.tunnels;
        if local.is_across_nat(remote) && (result.is_err() || is_blocked(&result)) {
            let hidden = if remote.is_hidden_from(local) { &remote.name } else { &local.name };
            let message = format!(
                "{hidden} is behind NAT, which the unencrypted overlay {} cannot cross; hint: recreate the network \
                 with `-o encrypted=true`",
                demand.network
            );
            return self.fail(Finding::new(FindingCode::NatBlocksTunnel, Subject::Host, &remote.name, message));
        }

        match result {
            Ok(None) => Outcome::Passed,
            Ok(Some(finding)) => self.fail(finding),
            Err(reason) => Outcome::Unknown(reason),
        }
    }

    /// Sends probes in both directions, which may be fragmented like real VXLAN packets. Fails if the other daemon does
    /// not take part.
    fn probe_vxlan(&self, port: u16, demand: &Demand) -> Result<Option<Finding>, String> {
        let Tunnels { local, remote, .. } = &self.tunnels;
        let query = |request| peer::query(self.cx, self.host, request);
        let session = Session::start(local.vtep, SocketAddr::new(remote.vtep, port), &query)?;

        let full = u16::try_from(demand.size).unwrap_or(u16::MAX);
        let Some(size) = session.largest_arrival(full, Fragmentation::Allowed)? else {
            return Ok(Some(peer::vxlan_blocked(local, remote, port)));
        };
        if !session.receives()? {
            return Ok(Some(peer::vxlan_blocked(remote, local, port)));
        }
        Ok((size < full).then(|| self.small_mtu(demand, size.into())))
    }

    fn test_wireguard(&self, demand: &Demand) -> Outcome {
        let no_result = || Outcome::Unknown("the WireGuard tunnel is not ready".into());
        match self.echo(demand.size) {
            Some(Ok(())) => return Outcome::Passed,
            Some(Err(_)) => {}
            None => return no_result(),
        }

        if !(1..ECHO_ATTEMPTS).any(|_| self.echo(SMALL_ECHO) == Some(Ok(()))) {
            // The last attempt supplies the problem. A reply this late is no result.
            let Some(Err(problem)) = self.echo(SMALL_ECHO) else { return no_result() };
            return self.report_silence(problem.into_finding(Subject::Host, &self.host.name));
        }

        // The tunnel may have just come up, so try the full size again first.
        if self.echo(demand.size) == Some(Ok(())) {
            return Outcome::Passed;
        }
        let mut smaller = COMMON_MTUS.into_iter().map(u32::from).filter(|size| *size < demand.size);
        match smaller.find(|size| self.echo(*size) == Some(Ok(()))) {
            Some(size) => self.fail(self.small_mtu(demand, size)),
            None => no_result(),
        }
    }

    /// Blames the tunnel only with a sign that the host is up: a response from its daemon, or a lease that lasts.
    fn report_silence(&self, finding: Finding) -> Outcome {
        let diagnosis = self.cx.diagnosis();
        let known = diagnosis.faults_of(TEST.name, self.host.id.as_str());
        let is_proven = known.iter().any(|fault| fault.finding.code == finding.code);
        if (is_proven && diagnosis.holds_lease(&self.host.id)) || peer::query(self.cx, self.host, Request::Ping).is_ok()
        {
            return self.fail(finding);
        }

        if !self.cx.is_background() {
            return Outcome::Confirmed(Finding { code: FindingCode::CheckInconclusive, ..finding }.into());
        }
        if self.silence_outlasts_lease() {
            Outcome::Confirmed(finding.into())
        } else {
            Outcome::Unknown("its daemon is silent".into())
        }
    }

    /// Returns whether the tunnel stays silent for so long that the host must have renewed its lease meanwhile.
    fn silence_outlasts_lease(&self) -> bool {
        let diagnosis = self.cx.diagnosis();
        let started = Instant::now();
        while diagnosis.holds_lease(&self.host.id) {
            if started.elapsed() > diagnosis.lease_lifetime() {
                return true;
            }
            if !diagnosis.sleep(ECHO_TIMEOUT) || !matches!(self.echo(SMALL_ECHO), Some(Err(_))) {
                return false;
            }
        }
        false
    }

    /// Sends an echo request that has `size` bytes on the underlay. Returns `None` if it cannot be sent.
    fn echo(&self, size: u32) -> Option<Result<(), Problem>> {
        let diagnosis = self.cx.diagnosis();
        if diagnosis.is_stopping() {
            return None;
        }

        let inner_size = size.saturating_sub(plan::wireguard::overhead(self.tunnels.local.vtep.is_ipv6()));
        match diagnosis.probe_wireguard(&self.host.id, inner_size, ECHO_TIMEOUT)? {
            Err(problem) if problem.code == FindingCode::InspectionFailed => None,
            result => Some(result),
        }
    }

    fn small_mtu(&self, demand: &Demand, path_mtu: u32) -> Finding {
        peer::small_mtu(&self.tunnels.remote, demand.size, path_mtu, demand.overhead, &demand.network)
    }
}
