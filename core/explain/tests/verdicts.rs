//! The verdicts for scripted observations of two hosts. The system tests cover real faults.

#![allow(clippy::unwrap_used, reason = "tests")]

use model::{HostId, Timestamp};
use std::cell::Cell;
use trunkline_explain::observation::{Block, Class, Link, Sighting, Space, State, Traced};
use trunkline_explain::query::{Action, Answer, Outcome, Query};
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
    failed_calls: Cell<usize>,
}

fn host(index: u8) -> HostId {
    HostId::from_entropy([index; 32])
}

fn state(seen: &[(Class, bool)]) -> State {
    let (client, server) = ("10.0.0.1:61000".parse().unwrap(), "10.0.0.2:80".parse().unwrap());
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
            Query::In(_, Action::Route { flow, .. }) if is_destination && flow.destination.ip() == address(2) => {
                Answer::Route(trunkline_explain::observation::Route::Local)
            }
            _ => Answer::Failed("not scripted".into()),
        })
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

fn run(destination: &str, hosts: [Seen; 2], outcome: Outcome) -> Report {
    run_with(destination, hosts, outcome, Vec::new())
}

fn run_with(destination: &str, hosts: [Seen; 2], outcome: Outcome, blocks: Vec<Block>) -> Report {
    let known = [1, 2].map(|index| (host(index), format!("h{index}"), Some(address(index))));
    let inventory =
        Inventory { this: host(1), hosts: known.into(), networks: Vec::new(), policies: Default::default() };
    let script = Script { hosts, outcome, blocks, failed_calls: Cell::new(0) };
    let request = Request { source: "h1".into(), destination: destination.into(), ..Request::default() };
    let report = explain(&request, &inventory, &script).unwrap();
    assert!(script.failed_calls.get() <= 1, "a host that timed out was asked again");
    report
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
fn unpredicted_drop_in_a_policy_table_is_a_policy_drop() {
    for table in ["inet trunkline-policy", "inet trunkline-policy-docker", "bridge trunkline-docker-ports"] {
        let block = Block {
            packet: Some((Traced::Probe((address(2), 80).into()), Direction::Request)),
            rejects: false,
            traffic_control: false,
            location: format!("rule 1 of nftables chain {table} sent (handle 2)"),
            rule: "counter drop".into(),
            is_ours: true,
            fix: None,
        };
        let report = run_with("h2:80", [SENT, RECEIVED], Outcome::Silent, vec![block]);
        assert_eq!(report.cause, Some(Cause::PolicyDrop), "{report:#?}");
        assert!(!report.summary.contains("nftables") && report.fix.unwrap().contains("trunkline policy ls"));
    }
}
