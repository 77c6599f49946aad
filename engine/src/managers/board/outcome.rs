//! The result of a test.

use std::net::IpAddr;

use model::LinkName;
use model::view::Finding;

/// The result of testing one subject once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The subject works.
    Passed,
    /// A probe failed. One lost packet proves nothing, so this is reported only if it repeats.
    Failed(Fault),
    /// Repeated probes failed, so this is reported immediately.
    Confirmed(Fault),
    /// An audit found these problems, or none. They raise no events, because an audit runs only if someone asks.
    Audited(Vec<Finding>),
    /// The test's control failed, for this reason. An earlier finding stays for a while.
    Unknown(String),
    /// The subject is in use, but its configuration rules out the probe, for this reason.
    Skipped(String),
    /// Something does not work, but that may be intended or lie beyond the LAN. It stays until the test is repeated.
    Warning(Fault),
    /// The subject is idle or gone, promises nothing, or has a more basic problem.
    NotApplicable,
}

/// A finding, with what the test knows about its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// What to report.
    pub finding: Finding,
    /// What is at fault. Faults that share a culprit are reported once.
    pub culprits: Vec<Culprit>,
    /// The router through which the culprit is reached. Its failure explains this one.
    pub router: Option<IpAddr>,
}

/// Something outside Trunkline that can break the traffic of several subjects.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Culprit {
    /// The machine at this address.
    Machine(IpAddr),
    /// A firewall rule, identified by its location and text.
    Rule(String),
    /// The DHCP server on the LAN of this parent interface.
    DhcpServer(LinkName),
    /// Trunkline's DNS server, which all networks share.
    DnsServer,
}

impl Fault {
    /// Creates a fault that has one culprit.
    pub fn of(culprit: Culprit, finding: Finding) -> Self {
        Self { finding, culprits: vec![culprit], router: None }
    }
}

impl From<Finding> for Fault {
    fn from(finding: Finding) -> Self {
        Self { finding, culprits: Vec::new(), router: None }
    }
}
