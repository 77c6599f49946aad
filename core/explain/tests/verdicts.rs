//! The verdicts for scripted observations of two hosts. The system tests cover real faults.

#![allow(clippy::unwrap_used, reason = "tests")]

use std::cell::{Cell, RefCell};

use model::view::Finding;
use model::{FindingCode, HostId, Subject, Timestamp};
use trunkline_explain::observation::{Block, Class, Link, Route, Sighting, Space, State, Traced};
use trunkline_explain::query::{Action, Answer, Outcome, Query};
use trunkline_explain::remedy::Remedy;
use trunkline_explain::{Cause, Direction, Inventory, Observer, Report, Request, Status, Verdict, explain};

/// The packets on a host's only interface, each with whether it is outgoing. `None` if its daemon is down.
type Seen = Option<&'static [(Class, bool)]>;

const SENT: Seen = Some(&[(Class::Request, true)]);
const SENT_AND_ANSWERED: Seen = Some(&[(Class::Request, true), (Class::Reply, false)]);
const RECEIVED: Seen = Some(&[(Class::Request, false)]);
const ANSWERED: Seen = Some(&[(Class::Request, false), (Class::Reply, true)]);
const NOTHING: Seen = Some(&[]);

struct Script {
    hosts: [Seen; 2],
    outcome: Outcome,
    /// The rules that stop the probe on the destination.
    blocks: Vec<Block>,
    /// How many probes of a sample get the opposite outcome.
    deviating: usize,
    /// The hosts that the cluster considers failed.
    failed_hosts: Vec<HostId>,
    failed_calls: Cell<usize>,
    findings: Vec<Finding>,
}

fn host(index: u8) -> HostId {
    HostId::from_entropy([index; 32])
}

fn state(seen: &[(Class, bool)]) -> State {
    let client = "10.0.0.1:61000".parse().unwrap();
    let server = "10.0.0.2:80".parse().unwrap();
    let sighting = |&(class, outgoing): &(Class, bool)| {
        let (source, destination) = if class == Class::Request { (client, server) } else { (server, client) };
        Sighting { link: 2, outgoing, class, source, destination, macs: None, size: 60, mss: None, tunnel: None }
    };
    State {
        links: vec![Link { index: 2, name: "eth0".into(), up: true, carrier: true, mtu: 1500, ..Link::default() }],
        sightings: seen.iter().map(sighting).collect(),
        listeners: vec![server],
        ..State::default()
    }
}

impl Observer for Script {
    fn ask(&self, id: &HostId, query: &Query) -> Result<Answer, String> {
        let is_destination = *id == host(2);
        let Some(seen) = self.hosts[usize::from(is_destination)] else {
            self.failed_calls.set(self.failed_calls.get() + 1);
            return Err("timed out".into());
        };
        Ok(match query {
            Query::Watch { .. } => Answer::Done,
            Query::Collect(_) if is_destination => {
                Answer::States(vec![(Space::Host, State { blocks: self.blocks.clone(), ..state(seen) })])
            }
            Query::Collect(_) => Answer::States(vec![(Space::Host, state(seen))]),
            Query::In(_, Action::Probe { .. }) => Answer::Outcome(self.outcome.clone()),
            Query::In(_, Action::Sample(flows)) => {
                // A sample's probes end with the handshake, so they cannot stall.
                let is_answered = matches!(self.outcome, Outcome::Completed | Outcome::Stalled);
                let deviates = |index| (1..=self.deviating).contains(&index);
                let outcome = |index| if is_answered == deviates(index) { Outcome::Silent } else { Outcome::Completed };
                Answer::Outcomes((0..flows.len()).map(outcome).collect())
            }
            Query::In(_, Action::Route { flow, .. }) if is_destination && flow.destination.ip() == address(2) => {
                Answer::Route(Route::Local)
            }
            _ => Answer::Failed("not scripted".into()),
        })
    }

    fn try_option(&self, _: &str, _: &str, _: &str) -> Result<(), String> {
        Ok(())
    }

    fn findings(&self) -> Vec<Finding> {
        self.findings.clone()
    }

    fn random(&self) -> u64 {
        0
    }

    fn now(&self) -> Timestamp {
        Timestamp(0)
    }
}

fn address(index: u8) -> std::net::IpAddr {
    [10, 0, 0, index].into()
}

fn explain_to(destination: &str, failed_hosts: Vec<HostId>, observer: &dyn Observer) -> Report {
    let inventory = Inventory {
        this: host(1),
        hosts: [1, 2].map(|index| (host(index), format!("h{index}"), Some(address(index)))).into(),
        failed_hosts,
        nat: Vec::new(),
        networks: Vec::new(),
        policies: Default::default(),
    };
    let request = Request { source: "h1".into(), destination: destination.into(), ..Request::default() };
    explain(&request, &inventory, observer).unwrap()
}

fn run(destination: &str, hosts: [Seen; 2], outcome: Outcome) -> Report {
    Script::new(hosts, outcome).run(destination)
}

impl Script {
    fn new(hosts: [Seen; 2], outcome: Outcome) -> Self {
        Self {
            hosts,
            outcome,
            blocks: Vec::new(),
            deviating: 0,
            failed_hosts: Vec::new(),
            failed_calls: Cell::new(0),
            findings: Vec::new(),
        }
    }

    fn run(&self, destination: &str) -> Report {
        let report = explain_to(destination, self.failed_hosts.clone(), self);
        assert!(self.failed_calls.get() <= 1, "a host that timed out was asked again");
        report
    }
}

#[test]
fn path_that_works_for_some_probes_is_unreliable() {
    for (hosts, outcome, summary) in [
        ([SENT_AND_ANSWERED, ANSWERED], Outcome::Completed, "1 of 40 probes fail"),
        ([SENT, NOTHING], Outcome::Silent, "39 of 40 probes fail. The request was last seen"),
    ] {
        let report = Script { deviating: 1, ..Script::new(hosts, outcome) }.run("h2:80");
        assert_eq!((report.verdict, report.cause), (Verdict::Unreliable, Some(Cause::PacketLost)), "{report:#?}");
        assert!(report.summary.starts_with(summary), "{report:#?}");
    }
}

#[test]
fn loss_without_evidence_has_an_unknown_cause() {
    for (hosts, place) in [([NOTHING, NOTHING], "h1"), ([SENT, RECEIVED], "h2")] {
        let fix = run("h2:80", hosts, Outcome::Silent).fix.unwrap();
        assert!(fix.starts_with(&format!("The cause is unknown. The packet was last seen in {place}")), "{fix}");
    }
}

#[test]
fn failed_host_is_the_verdict_unless_its_traffic_flows() {
    for (hosts, failed, outcome, cause) in [
        ([SENT, None], 2, Outcome::Silent, Some(Cause::HostFailed)),
        ([None, NOTHING], 1, Outcome::Silent, Some(Cause::HostFailed)),
        ([SENT_AND_ANSWERED, None], 2, Outcome::Completed, None),
    ] {
        let report = Script { failed_hosts: vec![host(failed)], ..Script::new(hosts, outcome) }.run("h2:80");
        assert_eq!(report.cause, cause, "{report:#?}");
        assert_eq!(report.summary == format!("Host h{failed} has failed"), cause.is_some(), "{report:#?}");
    }
}

#[test]
fn other_host_cannot_choose_the_command() {
    let block = Block {
        packet: Some((Traced::Probe((address(2), 80).into()), Direction::Request)),
        rejects: false,
        traffic_control: false,
        location: "a rule".into(),
        rule: "drop".into(),
        is_ours: false,
        fix: Some(Remedy::DeleteQdisc("eth0; reboot".into())),
    };
    let report = Script { blocks: vec![block], ..Script::new([SENT, RECEIVED], Outcome::Silent) }.run("h2:80");
    assert_eq!(report.fix.unwrap(), "Add an exception for this traffic to the firewall of h2");
}

#[test]
fn only_a_completed_probe_with_the_destination_is_a_success() {
    use Verdict::{Inconclusive, Reachable, Unreachable};
    let lost = Some(Cause::PacketLost);
    for (name, destination, hosts, outcome, expected) in [
        ("healthy", "h2:80", [SENT_AND_ANSWERED, ANSWERED], Outcome::Completed, (Reachable, None, false)),
        ("impostor", "h2:80", [SENT_AND_ANSWERED, NOTHING], Outcome::Completed, (Unreachable, lost, false)),
        ("stalled", "h2:80", [SENT_AND_ANSWERED, ANSWERED], Outcome::Stalled, (Unreachable, lost, false)),
        ("lost UDP", "h2:80/udp", [SENT, NOTHING], Outcome::Silent, (Unreachable, lost, false)),
        ("silent UDP", "h2:80/udp", [SENT, RECEIVED], Outcome::Silent, (Inconclusive, Some(Cause::NoReply), false)),
        ("no far daemon", "h2:80", [SENT_AND_ANSWERED, None], Outcome::Completed, (Reachable, None, true)),
        ("no near daemon", "h2:80", [None, NOTHING], Outcome::Silent, (Inconclusive, Some(Cause::NotInspected), true)),
    ] {
        let report = run(destination, hosts, outcome);
        assert_eq!((report.verdict, report.cause, report.partial), expected, "{name}: {report:#?}");
    }
}

#[test]
fn unexplained_loss_names_the_last_sighting() {
    for (hosts, direction, position) in [
        ([SENT, NOTHING], Direction::Request, "leaving eth0 of h1"),
        ([SENT, RECEIVED], Direction::Request, "arriving on eth0 of h2"),
        ([SENT, ANSWERED], Direction::Reply, "leaving eth0 of h2"),
        ([SENT_AND_ANSWERED, ANSWERED], Direction::Reply, "arriving on eth0 of h1"),
    ] {
        let report = run("h2:80", hosts, Outcome::Silent);
        let step = report.steps.iter().find(|step| step.status == Status::Failed).unwrap();
        assert_eq!((step.cause, step.direction), (Some(Cause::PacketLost), direction));
        assert!(step.summary.ends_with(position), "{}", step.summary);
    }
}

#[test]
fn drop_is_not_called_a_policy_if_there_is_none() {
    for table in ["inet trunkline-policy-12345", "inet trunkline-docker-ports", "bridge trunkline-docker-ports"] {
        let block = Block {
            packet: Some((Traced::Probe((address(2), 80).into()), Direction::Request)),
            rejects: false,
            traffic_control: false,
            location: format!("rule 1 of nftables chain {table} sent (handle 2)"),
            rule: "counter drop".into(),
            is_ours: true,
            fix: None,
        };
        let report = Script { blocks: vec![block], ..Script::new([SENT, RECEIVED], Outcome::Silent) }.run("h2:80");
        assert_eq!(report.cause, Some(Cause::FirewallDrop), "{report:#?}");
        assert!(report.summary.contains(table), "{report:#?}");
        assert_eq!(report.fix.unwrap(), "If this persists, run `trunkline check` on h2");
    }
}

/// Plays one script for each probe, and repeats the last one.
#[derive(Default)]
struct Sequence {
    scripts: Vec<Script>,
    /// Whether the hosts have direct routes to each other.
    are_neighbors: bool,
    probes: Cell<usize>,
    /// The packets that the last watch traced.
    traced: RefCell<Vec<Traced>>,
}

impl Observer for Sequence {
    fn ask(&self, id: &HostId, query: &Query) -> Result<Answer, String> {
        let own = address(if *id == host(1) { 1 } else { 2 });
        match query {
            Query::Watch { traced, .. } => self.traced.borrow_mut().clone_from(traced),
            Query::In(_, Action::Probe { .. }) => self.probes.set(self.probes.get() + 1),
            Query::In(_, Action::Route { flow, .. }) if self.are_neighbors && flow.destination.ip() != own => {
                return Ok(Answer::Route(Route::Via { link: 2, gateway: None, source: Some(own), table: None }));
            }
            _ => {}
        }
        self.scripts[self.probes.get().clamp(1, self.scripts.len()) - 1].ask(id, query)
    }

    fn try_option(&self, _: &str, _: &str, _: &str) -> Result<(), String> {
        Ok(())
    }

    fn random(&self) -> u64 {
        0
    }

    fn now(&self) -> Timestamp {
        Timestamp(0)
    }
}

#[test]
fn probe_is_repeated_if_the_last_solicitation_may_have_preceded_a_watch() {
    const SOLICIT: Class = Class::Solicit(std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2)));
    const SOLICITED: Seen = Some(&[(SOLICIT, true)]);
    const ARRIVED: Seen = Some(&[(SOLICIT, false)]);
    const UNRELATED: Class = Class::Solicit(std::net::IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 9)));
    let given_up = |hosts| Script::new(hosts, Outcome::Error("No route to host".into()));
    for (name, second, probes) in [
        ("seen by both", [SOLICITED, ARRIVED], 2),
        ("before both watches", [NOTHING, NOTHING], 3),
        ("before the destination's watch", [SOLICITED, NOTHING], 3),
        ("before the source's watch", [NOTHING, ARRIVED], 3),
        ("both saw only another one", [Some(&[(UNRELATED, false)]), Some(&[(UNRELATED, true)])], 3),
        ("the destination saw only another one", [SOLICITED, Some(&[(UNRELATED, true)])], 3),
    ] {
        // The last probe starts its own solicitations, so a fourth one would show nothing new.
        let scripts =
            vec![Script::new([SOLICITED, ARRIVED], Outcome::Silent), given_up(second), given_up([SOLICITED, NOTHING])];
        let sequence = Sequence { scripts, ..Sequence::default() };
        explain_to("h2:80", Vec::new(), &sequence);
        assert_eq!(sequence.probes.get(), probes, "{name}");
    }
}

#[test]
fn neighbor_of_the_reply_is_traced_although_the_first_probe_was_not_sent() {
    let scripts = [[NOTHING, NOTHING], [SENT, RECEIVED]].map(|hosts| Script::new(hosts, Outcome::Silent)).into();
    let observer = Sequence { scripts, are_neighbors: true, ..Sequence::default() };
    explain_to("h2:80", Vec::new(), &observer);

    let traced = observer.traced.take();
    assert!(traced.contains(&Traced::Neighbor(address(1))), "{traced:?}");
}

#[test]
fn symptom_comes_with_the_findings_about_its_path() {
    let findings = vec![
        Finding::new(FindingCode::StoreUnreachable, Subject::Store, "etcd", "no store"),
        Finding::new(FindingCode::VxlanBlocked, Subject::Host, "h2", "no tunnel"),
        Finding::new(FindingCode::VxlanBlocked, Subject::Host, "h3", "no tunnel"),
        Finding::new(FindingCode::GatewayUnreachable, Subject::Network, "iot", "no router"),
        Finding::new(FindingCode::WireguardUserspace, Subject::Host, "h1", "slow"),
    ];
    let lost = Script { findings: findings.clone(), ..Script::new([SENT, NOTHING], Outcome::Silent) };
    assert_eq!(lost.run("h2:80").known, findings[..2]);

    let working = Script { findings, ..Script::new([SENT_AND_ANSWERED, ANSWERED], Outcome::Completed) };
    assert_eq!(working.run("h2:80").known, []);
}
