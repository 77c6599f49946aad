//! `POST /v1/check`: compares the kernel with the store, and then tries what each network promises. See
//! `design/check.md`.
//!
//! `sample` chooses the containers. `gateway`, `reach` and `dns` send their probes through `sender`, and return one
//! `trial` each. `diagnose` decides which failed trials are faults, and `coverage` sums up what was tested.

mod coverage;
mod diagnose;
mod dns;
mod gateway;
mod host;
mod mdns;
mod parallel;
mod reach;
mod sample;
mod sender;
mod trial;

use ::explain::Family;
use axum::extract::State;
use engine::TunnelTest;
use model::FindingCode;
use model::view::{CheckReport, Finding, HostState, HostView};

use crate::app::App;
use crate::check::coverage::Coverage;
use crate::check::sample::Subject;
use crate::check::trial::{Outcome, Promise, Trial};
use crate::response::{ApiError, ApiResult};
use crate::{explain, peer_checks};

/// The most hosts whose tunnels one check tests.
const MAX_TUNNELS: usize = 32;

/// The findings of the background check that a new test of the tunnel replaces.
const TUNNEL_CODES: [FindingCode; 5] = [
    FindingCode::NatBlocksTunnel,
    FindingCode::VxlanBlocked,
    FindingCode::PathMtuTooSmall,
    FindingCode::WireguardPeerUnreachable,
    FindingCode::WireguardKeyMissing,
];

pub(crate) async fn handle(State(app): State<App>) -> ApiResult {
    app.call(|_| run(&app))
}

fn run(app: &App) -> Result<CheckReport, ApiError> {
    let mut findings = app.engine.check()?;
    let mut coverage = Coverage::default();
    let hosts = app.engine.cached_hosts();

    let peers = reachable_peers(app, &hosts, &findings, &mut coverage);
    let tunnels = parallel::map(&peers, |peer| test_tunnel(app, peer));
    let mut connected = Vec::new();
    for (peer, result) in peers.into_iter().zip(tunnels) {
        if result == TunnelTest::Passed && peer.status == HostState::Alive {
            connected.push(&peer.id);
        }
        record_tunnel(peer, result, &mut findings, &mut coverage);
    }

    match explain::inventory(app, &hosts) {
        Ok(inventory) => {
            let subjects = sample::choose(app, &inventory, &connected, &findings, &mut coverage);
            let trials =
                parallel::map(&subjects, |subject| try_promises(subject, &findings)).into_iter().flatten().collect();
            diagnose::conclude(app, trials, &mut findings, &mut coverage);
        }
        Err(_) => coverage.skip("containers", "this host has not registered yet"),
    }

    findings.extend(host::findings(app, &findings));
    findings.extend(app.engine.warnings());
    Ok(coverage.into_report(findings))
}

/// Returns the hosts that share an overlay with this one, except those that `findings` already show to be cut off.
fn reachable_peers<'a>(
    app: &App,
    hosts: &'a [HostView],
    findings: &[Finding],
    coverage: &mut Coverage,
) -> Vec<&'a HostView> {
    let local_causes = [FindingCode::UnderlayDown, FindingCode::HostRemoved];
    let remote_causes = [FindingCode::HostUnreachable, FindingCode::HostDaemonUnreachable];
    let is_cut_off = findings.iter().any(|finding| local_causes.contains(&finding.code));

    let mut peers = Vec::new();
    for host in sample::rotated(hosts.iter().filter(|host| !host.this).collect()) {
        let is_down = findings.iter().any(|finding| finding.name == host.name && remote_causes.contains(&finding.code));
        let tunnel = format!("tunnel to {}", host.name);
        if is_cut_off || is_down {
            coverage.skip(tunnel, coverage::OTHER_PROBLEM);
        } else if !app.engine.has_tunnel(&host.id) {
            coverage.skip(tunnel, idle_reason(app, hosts, host));
        } else if peers.len() == MAX_TUNNELS {
            coverage.skip(tunnel, coverage::NOT_SAMPLED);
        } else {
            peers.push(host);
        }
    }
    peers
}

fn idle_reason(app: &App, hosts: &[HostView], peer: &HostView) -> &'static str {
    let this = hosts.iter().find(|host| host.this);
    match this.and_then(|this| peer_checks::across_nat(&app.engine, this, peer)) {
        Some((local, remote)) if local.nat.is_some() && remote.nat.is_some() => {
            "not in use; both hosts are behind NAT, and cannot reach each other without a forwarded port"
        }
        Some(_) => "not in use",
        None => "not in use; `trunkline check --peers` tests its ports",
    }
}

fn test_tunnel(app: &App, peer: &HostView) -> TunnelTest {
    let Some(membership) = app.membership.clone() else { return TunnelTest::Inconclusive };
    app.engine.test_tunnel(&peer.id, &peer_checks::background_query(membership))
}

fn record_tunnel(peer: &HostView, result: TunnelTest, findings: &mut Vec<Finding>, coverage: &mut Coverage) {
    if result == TunnelTest::Inconclusive {
        coverage.skip(format!("tunnel to {}", peer.name), "its daemon did not respond");
        return;
    }

    coverage.count("tunnel");
    findings
        .retain(|old| old.object != model::Subject::Host || old.name != peer.name || !TUNNEL_CODES.contains(&old.code));
    if let TunnelTest::Failed(finding) = result {
        findings.push(finding);
    }
}

/// Runs the trials of one container, but not those that depend on one that failed.
fn try_promises<'a>(subject: &'a Subject<'a>, findings: &[Finding]) -> Vec<Trial<'a>> {
    let mut trials = gateway::try_gateways(subject);
    let has_lan = !trials.iter().any(Trial::has_failed);
    if has_lan {
        trials.extend(gateway::compare_with_host(subject));
    }
    trials.extend(reach::try_host_access(subject));
    trials.extend(reach::try_egress(subject, Family::Ipv4));
    trials.extend(reach::try_egress(subject, Family::Ipv6));
    trials.extend(reach::try_peers(subject));

    if subject.network.settings.dns && findings.iter().any(|finding| finding.code == FindingCode::DnsNotRunning) {
        for promise in [Promise::Name, Promise::Upstream] {
            trials.push(Trial { subject, promise, outcome: Outcome::Untested(coverage::OTHER_PROBLEM.into()) });
        }
        if subject.network.settings.mdns && !subject.network.internal {
            let outcome = Outcome::Untested(coverage::OTHER_PROBLEM.into());
            trials.push(Trial { subject, promise: Promise::LocalName, outcome });
        }
        return trials;
    }

    let resolver = subject.resolver();
    let name = dns::try_own_name(subject, &resolver);
    let has_server = !name.as_ref().is_some_and(Trial::has_failed);
    trials.extend(name);
    if subject.network.settings.mdns && !subject.network.internal {
        let outcome =
            if has_server { mdns::try_name(subject) } else { Outcome::Untested(coverage::OTHER_PROBLEM.into()) };
        trials.push(Trial { subject, promise: Promise::LocalName, outcome });
    }
    if !subject.network.internal {
        let outcome = if has_lan && has_server {
            dns::try_upstream(subject, &resolver)
        } else {
            Outcome::Untested(coverage::OTHER_PROBLEM.into())
        };
        trials.push(Trial { subject, promise: Promise::Upstream, outcome });
    }
    trials
}
