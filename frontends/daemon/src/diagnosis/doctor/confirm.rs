//! Decides whether a container's failed probe is a fault, by having `explain` diagnose the path and probing again.

use std::net::IpAddr;
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use engine::{Culprit, Fault, Outcome};
use explain::observation::Route;
use explain::{Cause, Direction, Family, Report, Request, Status, Step, StepKind};
use model::dns::LAN_IPV4;
use model::view::Finding;
use model::{FindingCode, Subject};

use crate::diagnosis::doctor::container::Container;
use crate::diagnosis::doctor::sender::Sender;

/// The time after which a diagnosis sends no more queries. One that outlasts its check still updates the board.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(30);
/// The time after which a probe is repeated, even if its diagnosis is still running.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The kind of packet that got no reply, which determines what can excuse the silence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Probe {
    /// ARP or neighbor discovery, which nothing that stops IP packets can excuse.
    Arp,
    /// A ping, which a healthy container may ignore.
    Ping,
    /// A ping to a router, which may also ignore some of its clients on purpose.
    RouterPing,
    /// A query for a name that Trunkline's server knows.
    LocalLookup,
    /// A query that needs an upstream server.
    PublicLookup,
}

/// A probe that got no reply.
pub(super) struct Failure<'a> {
    pub(super) probe: Probe,
    /// The symptom, with the hint for when the diagnosis has no fix.
    pub(super) message: String,
    /// The address that did not respond.
    pub(super) target: IpAddr,
    /// The question for `explain`.
    pub(super) request: Request,
    /// Repeats the probe, and returns whether it got a reply.
    pub(super) retry: &'a dyn Fn() -> bool,
}

impl Container<'_> {
    /// Returns the outcome of a test whose probe has failed once.
    pub(super) fn confirm(&self, failure: &Failure<'_>) -> Outcome {
        let diagnosis = self.cx.diagnosis();
        let symptom = self.fault(failure, None);
        if diagnosis.is_known(self.test, &symptom.finding) {
            return Outcome::NotApplicable;
        }

        // A diagnosis traces firewalls and queries other hosts, so it runs only on request.
        if self.cx.is_background() {
            return match diagnosis.faults_of(self.test, self.endpoint.id.as_str()).pop() {
                Some(diagnosed) => Outcome::Confirmed(diagnosed),
                None if failure.probe == Probe::Arp => Outcome::Failed(symptom),
                None => Outcome::NotApplicable,
            };
        }
        self.cx.in_turn(self.test, || self.diagnose(failure)).unwrap_or_else(|| self.inconclusive(&failure.message))
    }

    fn diagnose(&self, failure: &Failure<'_>) -> Outcome {
        // The cause may have been found since the probe was sent.
        let diagnosis = self.cx.diagnosis();
        if diagnosis.explains(self.test, self.code, Subject::Endpoint, &self.endpoint.name) {
            return Outcome::NotApplicable;
        }
        if self.cx.has_concluded(self.test, &self.network.name) {
            let earlier = diagnosis.faults_of(self.test, self.endpoint.id.as_str()).pop();
            return earlier.map_or(Outcome::NotApplicable, Outcome::Confirmed);
        }

        let may_be_intended = failure.probe != Probe::Arp;
        if may_be_intended && self.sender().is_locked_down() {
            return self.blocked("the container's firewall drops even its own packets".into(), None);
        }

        // `explain` sends IP packets, which an exposed address cannot.
        let needs_diagnosis = self.endpoint.exposed.is_none();
        let (report, has_reply) =
            if needs_diagnosis { self.explain_and_retry(failure) } else { (None, (failure.retry)()) };
        // Seconds have passed since the first probe, which rules out a busy host and a container that was starting.
        if has_reply {
            return Outcome::Passed;
        }
        if self.has_stopped() || self.has_lost_end(failure.target) {
            return Outcome::NotApplicable;
        }

        let is_complete = report.as_ref().is_some_and(|report| !report.partial);
        let step = report.and_then(failed_step);
        if let Some(step) = &step
            && may_be_intended
            && is_intended(step)
            && !self.blocks_only_dns(failure, step)
        {
            if matches!(step.cause, Some(Cause::PolicyDrop | Cause::EchoIgnored)) {
                return Outcome::Skipped(clause(&step.summary));
            }
            return self.blocked(clause(&step.summary), step.fix.as_deref());
        }

        let needs_proof = may_be_intended && needs_diagnosis;
        let is_outside = step.as_ref().is_none_or(|step| step.place.host.is_none());
        if (failure.probe == Probe::RouterPing && is_outside) || (needs_proof && step.is_none() && !is_complete) {
            return self.inconclusive(&failure.message);
        }

        let is_related =
            |step: &Step| step.cause != Some(Cause::DnsNameNotFound) && (may_be_intended || !is_intended(step));
        self.cx.conclude(self.test, &self.network.name);
        Outcome::Confirmed(self.fault(failure, step.filter(is_related).as_ref()))
    }

    /// Returns the diagnosis of the path, and whether another probe got a reply. The two overlap, to meet the deadline.
    fn explain_and_retry(&self, failure: &Failure<'_>) -> (Option<Report>, bool) {
        let app = self.cx.app;
        let request = &failure.request;
        thread::scope(|scope| {
            let (sender, results) = mpsc::channel();
            let explain = move || drop(sender.send(crate::diagnosis::explain::run(app, request, TIME_LIMIT).ok()));
            // Without a thread, there is no report.
            let _ = thread::Builder::new().name("check".into()).spawn_scoped(scope, explain);

            let early = results.recv_timeout(RETRY_DELAY).ok();
            let has_reply = (failure.retry)();
            (early.or_else(|| results.recv().ok()).flatten(), has_reply)
        })
    }

    /// Reports that a container's own settings stop a probe, unless that is the purpose of its VPN.
    fn blocked(&self, cause: String, fix: Option<&str>) -> Outcome {
        if !matches!(self.uplink_kind(Family::Ipv4), None | Some("veth" | "macvlan" | "ipvlan")) {
            return Outcome::Skipped(cause);
        }

        let fix = fix.map_or_else(|| "change the container's firewall or routes".into(), clause);
        let message = format!("the {} test fails, because {cause}; hint: if that is unintended, {fix}", self.test);
        let code = FindingCode::ContainerBlocksTraffic;
        Outcome::Warning(Finding::new(code, Subject::Endpoint, &self.endpoint.name, message).into())
    }

    /// Returns whether this container or the one at `target` has left the network since the run began.
    fn has_lost_end(&self, target: IpAddr) -> bool {
        let Ok(now) = self.cx.app.engine.network(self.network.id.as_str()) else { return true };
        let peers = self.network.endpoints.iter().filter(|peer| peer.ips().any(|address| address == target));
        peers.chain([self.endpoint]).any(|end| !now.endpoints.iter().any(|endpoint| endpoint.id == end.id))
    }

    /// Returns whether the container's firewall drops a lookup, but not other traffic to the same servers. Unlike a
    /// general lockdown, that contradicts its resolv.conf.
    fn blocks_only_dns(&self, failure: &Failure<'_>, step: &Step) -> bool {
        let is_lookup = matches!(failure.probe, Probe::LocalLookup | Probe::PublicLookup);
        if !is_lookup || step.cause != Some(Cause::FirewallDrop) {
            return false;
        }

        let sender = self.sender();
        if step.direction == Direction::Reply {
            return !failure.target.is_loopback() && sender.reaches(failure.target);
        }
        let mut servers = vec![failure.target];
        if self.network.settings.dns {
            servers.extend(self.network.name_servers.iter().copied().chain([IpAddr::from(LAN_IPV4)]));
        }
        !servers.into_iter().any(|server| sender.is_blocked_from(server))
    }

    /// Describes a failure, with the `step` at which the diagnosis found its cause.
    pub(super) fn fault(&self, failure: &Failure<'_>, step: Option<&Step>) -> Fault {
        let culprit = match failure.probe {
            Probe::LocalLookup => Culprit::DnsServer,
            _ => Culprit::Machine(failure.target),
        };
        let mut fault = Fault::of(culprit, self.finding(self.code, &failure.message));
        if failure.probe == Probe::PublicLookup
            && let Some(Route::Via { gateway, .. }) = Sender::Host.route(failure.target)
        {
            fault.router = gateway;
        }

        let Some(step) = step else { return fault };
        let finding = &mut fault.finding;
        match step.cause {
            // After a failed ARP probe, "unreachable" only repeats the symptom, so keep the finding as it is. A VLAN
            // step does add something: other devices respond, so the switch carries the VLAN.
            Some(Cause::NeighborUnreachable | Cause::GatewayUnreachable)
                if failure.probe == Probe::Arp && step.kind != StepKind::Vlan =>
            {
                return fault;
            }
            Some(Cause::SwitchDropsMac | Cause::MacConflict) => finding.code = FindingCode::MacAddressFiltered,
            _ => {}
        }

        finding.problem = format!("{}: {}", finding.problem, clause(&step.summary));
        let is_dropped = step.cause == Some(Cause::FirewallDrop);
        if is_dropped && let Some(rule) = step.evidence.first() {
            finding.problem = format!("{} ({rule})", finding.problem);
            fault.culprits.push(Culprit::Rule(format!("{:?} {:?}", step.place, step.evidence)));
        }

        if is_dropped && matches!(failure.probe, Probe::Ping | Probe::RouterPing) {
            // The diagnosis suggests an exception for pings, which would only hide the fault from the next check.
            finding.hint = Some("change that firewall so that it allows the network's traffic".into());
        } else if let Some(fix) = &step.fix
            && !step.defers_to_check
        {
            finding.hint = Some(clause(fix));
        }
        fault
    }
}

/// Returns the step that failed. A partial report can show only a rule that drops the probe, or intended silence.
pub(super) fn failed_step(report: Report) -> Option<Step> {
    let mut steps = report.steps.into_iter();
    if report.partial {
        return steps.find(|step| {
            is_intended(step) || (step.status == Status::Failed && step.cause == Some(Cause::FirewallDrop))
        });
    }
    steps.find(|step| step.status == Status::Failed)
}

/// Returns whether a policy or the container's own settings stop the probe.
fn is_intended(step: &Step) -> bool {
    match step.cause {
        Some(Cause::PolicyDrop | Cause::PortClosed | Cause::EchoIgnored) => true,
        Some(
            Cause::FirewallDrop
            | Cause::TrafficControlDrop
            | Cause::KernelDrop
            | Cause::NoRoute
            | Cause::WrongRoute
            | Cause::AsymmetricRoute
            | Cause::ReversePathFilter
            | Cause::AddressMissing
            | Cause::InterfaceDown
            | Cause::InterfaceMissing,
        ) => step.place.container.is_some(),
        _ => false,
    }
}

/// Converts the first letter of a sentence to lowercase, unless it starts an acronym.
pub(super) fn clause(sentence: &str) -> String {
    let mut text = sentence.to_owned();
    if !sentence.chars().nth(1).is_some_and(char::is_uppercase)
        && let Some(first) = text.get_mut(..1)
    {
        first.make_ascii_lowercase();
    }
    text
}
