//! The verdicts for a multicast group, with scripted observations of three hosts that have one container each.

#![allow(clippy::unwrap_used, reason = "tests")]

mod records;

use std::cell::RefCell;
use std::sync::Arc;

use model::{HostId, Timestamp};
use records::{address, host, network, vtep};
use trunkline_explain::observation::{GroupState, Link, Route, Space, State};
use trunkline_explain::query::{Action, Answer, Query};
use trunkline_explain::{Cause, Error, Inventory, Observer, Report, Request, Status, Verdict, explain};

const GROUP: &str = "239.1.1.1:5000";
const ETH0: u32 = 2;
const ETH1: u32 = 3;

/// The container `c0` sends. By default, only `c1` is a member, and nothing is wrong.
struct Script {
    multicast: bool,
    /// The interface of the sender's route.
    route: Option<u32>,
    /// The interface on which each container has joined the group.
    joined: [Option<u32>; 3],
    /// The hosts that get a copy.
    copies: &'static [u8],
    socket: &'static str,
    /// The host whose version does not know about groups.
    old_host: Option<u8>,
    /// The rules of a policy that selects all containers.
    rules: Option<&'static str>,
    watched: RefCell<[Vec<Space>; 3]>,
}

fn healthy() -> Script {
    Script {
        multicast: true,
        route: Some(ETH0),
        joined: [None, Some(ETH0), None],
        copies: &[1],
        socket: "0.0.0.0:5000",
        old_host: None,
        rules: None,
        watched: RefCell::default(),
    }
}

impl Observer for Script {
    fn ask(&self, id: &HostId, query: &Query) -> Result<Answer, String> {
        let n = (0..3).find(|n| host(*n) == *id).unwrap();
        let link = |index, name: &str| Link { index, name: name.into(), up: true, ..Link::default() };
        let group = GroupState {
            joined: self.joined[usize::from(n)].into_iter().collect(),
            vteps: self.copies.iter().copied().map(vtep).collect(),
            uses_mdb: true,
        };
        let state = State {
            links: vec![Link { addresses: vec![address(n)], ..link(ETH0, "eth0") }, link(ETH1, "eth1")],
            listeners: vec![self.socket.parse().unwrap()],
            group: (self.old_host != Some(n)).then_some(group),
            ..State::default()
        };
        let watched = &mut self.watched.borrow_mut()[usize::from(n)];
        Ok(match query {
            Query::Watch { spaces, .. } => {
                watched.clone_from(spaces);
                Answer::Done
            }
            Query::Collect(_) => Answer::States(watched.drain(..).map(|space| (space, state.clone())).collect()),
            Query::In(_, Action::Route { .. }) => {
                let via = |link| Route::Via { link, gateway: None, source: None, table: None };
                Answer::Route(self.route.map_or(Route::Missing, via))
            }
            Query::Locate(_) => Answer::Owner(None),
            Query::Containers(_) => Answer::Containers(Vec::new()),
            Query::In(..) => unreachable!("a probe was sent: {query:?}"),
        })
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

impl Script {
    fn run(&self, source: &str, destination: &str) -> Result<Report, Error> {
        let header = "apiVersion: trunkline/v1\nkind: NetworkPolicy\nmetadata: {name: guard}";
        let file = self.rules.map(|rules| format!("{header}\nspec: {{containerSelector: {{}}, {rules}}}"));
        let policies = file.map(|file| policy::parse(&file).unwrap()).unwrap_or_default();
        let inventory = Inventory {
            this: host(0),
            hosts: (0..3).map(|n| (host(n), format!("h{n}"), Some(vtep(n)))).collect(),
            failed_hosts: Vec::new(),
            nat: Vec::new(),
            networks: vec![network(self.multicast)],
            policies: Arc::new(policy::Compiled::new(policies, Default::default())),
        };
        let request = Request { source: source.into(), destination: destination.into(), ..Request::default() };
        explain(&request, &inventory, self)
    }
}

#[test]
fn faults_are_named() {
    let enable = "update app -o multicast=true";
    for (script, cause, text) in [
        (Script { multicast: false, ..healthy() }, Cause::Isolated, enable),
        (Script { multicast: false, route: Some(ETH1), ..healthy() }, Cause::WrongRoute, enable),
        (Script { route: None, ..healthy() }, Cause::NoRoute, "ip route add 239.1.1.1 dev eth0"),
        (Script { joined: [Some(ETH0), None, None], ..healthy() }, Cause::NotListening, "No other container"),
        (Script { joined: [None, Some(ETH1), None], ..healthy() }, Cause::NotListening, "on eth1, but not on eth0"),
        (Script { copies: &[2], ..healthy() }, Cause::FdbMissing, "no copy to h1"),
        (Script { socket: "0.0.0.0:5001", ..healthy() }, Cause::NotListening, "No socket in c1"),
        (Script { socket: "10.9.0.11:5000", ..healthy() }, Cause::WrongListenAddress, "10.9.0.11:5000"),
        (Script { rules: Some("ingress: []"), ..healthy() }, Cause::PolicyDrop, "UDP port 5000 from c0"),
        (Script { rules: Some("policyTypes: [Egress]"), ..healthy() }, Cause::PolicyDrop, "5000 to 239.1.1.1"),
    ] {
        let report = script.run("c0", GROUP).unwrap();
        assert_eq!((report.verdict, report.cause), (Verdict::Unreachable, Some(cause)), "{report:#?}");
        assert!(format!("{report:?}").contains(text), "{text} in {report:#?}");
    }
}

#[test]
fn path_without_a_known_fault_is_inconclusive() {
    let allow = "ingress: [{from: [{containerSelector: {matchNames: [c0]}}]}]";
    for (script, source, destination, text) in [
        (healthy(), "c0", GROUP, "copies to h1"),
        (Script { copies: &[1, 2], ..healthy() }, "c0", "10.9.0.255:5000", "2 of 2"),
        (Script { route: None, ..healthy() }, "c0.app", GROUP, "selects the interface"),
        (Script { rules: Some(allow), ..healthy() }, "c0", GROUP, "Policy guard allows"),
        (Script { old_host: Some(1), ..healthy() }, "c0", GROUP, "not inspected: 1"),
        (Script { old_host: Some(0), ..healthy() }, "c0", GROUP, "could not be inspected"),
    ] {
        let report = script.run(source, destination).unwrap();
        assert_eq!(report.verdict, Verdict::Inconclusive, "{report:#?}");
        assert!(format!("{report:?}").contains(text), "{text} in {report:#?}");
    }
}

#[test]
fn fault_of_a_receiver_fails_only_if_no_receiver_remains() {
    for (copies, expected) in [(&[2][..], [Status::Warning, Status::Ok]), (&[], [Status::Warning, Status::Failed])] {
        let report = Script { joined: [Some(ETH0); 3], copies, ..healthy() }.run("c0", GROUP).unwrap();
        let status = |name| report.steps.iter().find(|s| s.place.container.as_deref() == Some(name)).unwrap().status;
        assert_eq!(["c1", "c2"].map(status), expected, "{report:#?}");
    }
}

#[test]
fn tcp_and_sources_other_than_containers_are_rejected() {
    for (source, destination) in [("c0", "239.1.1.1:5000/tcp"), ("h0", GROUP), ("239.1.1.1", "c0")] {
        assert!(matches!(healthy().run(source, destination), Err(Error::Invalid(_))), "{source} {destination}");
    }
}
