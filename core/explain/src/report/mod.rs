//! The result of `trunkline explain`. Field names, step kinds and cause codes are stable, and wording is not.

mod cause;
pub(crate) mod step;

use std::net::IpAddr;

use model::view::Finding;
use model::{EndpointId, HostId, NetworkId};
use serde::{Deserialize, Serialize};

pub use self::cause::Cause;
use crate::Protocol;

/// Whether a source can reach a destination, and the path between them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Report {
    /// The overall result.
    pub verdict: Verdict,
    /// The proven result, followed by any warnings, or else a text that ends with the deciding step's summary.
    pub summary: String,
    /// Why probes fail, or why the result is inconclusive. Null if the destination is reachable.
    pub cause: Option<Cause>,
    /// The daemon's current findings about the hosts, the store and the networks on the path, if `cause` is only a
    /// symptom. They are more reliable than `fix`.
    #[serde(default)]
    pub known: Vec<Finding>,
    /// What to do about the cause.
    pub fix: Option<String>,
    /// Whether a host on the path could not be inspected.
    pub partial: bool,
    /// The hosts that could not be inspected, each as `NAME: REASON`.
    pub uninspected: Vec<String>,
    /// The sender.
    pub source: Party,
    /// The intended receiver.
    pub destination: Party,
    /// The protocol that was tested.
    pub protocol: Protocol,
    /// The destination port. Null for ICMP.
    pub port: Option<u16>,
    /// The result for each address, if the destination has several. The other fields then describe the address with
    /// the worst result, except that the verdict is `unreliable` if only some of them fail.
    #[serde(default)]
    pub addresses: Vec<AddressResult>,
    /// The path in the order of travel: the request, then the reply. At most one step has the status `failed`.
    pub steps: Vec<Step>,
}

/// The result for one of the destination's addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AddressResult {
    /// The IP address.
    pub address: IpAddr,
    /// The name of the container or host that has the address, or else the name in the request.
    pub name: String,
    /// The name of its host. Null outside the cluster.
    pub host: Option<String>,
    /// The result. Null if applications skip the address, because the source has no route in its family.
    pub verdict: Option<Verdict>,
    /// Why probes fail, or why the result is inconclusive.
    pub cause: Option<Cause>,
    /// The result in one sentence.
    pub summary: String,
}

/// The overall result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Probes on different flows reached the intended destination, and all of their replies came back.
    Reachable,
    /// Some probes got a reply, and others did not, or only some of the destination's addresses work.
    Unreliable,
    /// The path does not work.
    Unreachable,
    /// No fault was found, but the path could not be verified.
    Inconclusive,
}

/// The source or the destination.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Party {
    /// The name of the container or host, or else the name or address in the request.
    pub name: String,
    /// The IP address that was used. Null if the name did not resolve.
    pub address: Option<IpAddr>,
    /// Where it is. All fields are null outside the cluster.
    #[serde(flatten)]
    pub place: Place,
}

/// A position in the cluster. Fields that do not apply are null.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Place {
    /// Host name.
    pub host: Option<String>,
    /// Host ID.
    pub host_id: Option<HostId>,
    /// Name of the container, if the position is in its namespace.
    pub container: Option<String>,
    /// ID of that container's endpoint.
    pub endpoint_id: Option<EndpointId>,
    /// Name of that endpoint's network, or of the overlay whose namespace contains the position.
    pub network: Option<String>,
    /// ID of that network.
    pub network_id: Option<NetworkId>,
    /// Interface name.
    pub interface: Option<String>,
}

/// One step of the path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Step {
    /// What the step checks.
    pub kind: StepKind,
    /// Whether the step belongs to the request or to the reply.
    pub direction: Direction,
    /// The step's result.
    pub status: Status,
    /// What happens at this step, in one line.
    pub summary: String,
    /// The observations behind the status, one line each.
    pub evidence: Vec<String>,
    /// The code of the problem, if the step has one.
    pub cause: Option<Cause>,
    /// What to do about the problem.
    pub fix: Option<String>,
    /// Whether the fix sends the user to `trunkline check`, which cannot use it as a hint of its own.
    #[serde(skip)]
    pub defers_to_check: bool,
    /// Whether the firewall rule that stops the packet at this step applies only to ICMP.
    #[serde(skip)]
    pub is_icmp_rule: bool,
    /// Where the step happens. All fields are null between hosts and outside the cluster.
    #[serde(flatten)]
    pub place: Place,
}

/// What a step checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum StepKind {
    /// Name resolution.
    Dns,
    /// The endpoint's address or DHCP lease.
    Address,
    /// A route lookup, or forwarding between interfaces.
    Route,
    /// ARP or IPv6 neighbor discovery.
    Neighbor,
    /// An interface that sends or receives the packet.
    Interface,
    /// A VLAN interface.
    Vlan,
    /// A Linux bridge.
    Bridge,
    /// The physical network between machines.
    Switch,
    /// A VXLAN device's forwarding database.
    Fdb,
    /// VXLAN or WireGuard encapsulation.
    Tunnel,
    /// Address translation, for egress or a published port.
    Nat,
    /// The share of probes that get a reply.
    Loss,
    /// The destination's or the source's host as a whole.
    Host,
    /// The path MTU.
    Mtu,
    /// Netfilter rules and traffic control filters.
    Firewall,
    /// The destination's socket, or its ICMP echo responder.
    Socket,
    /// The state and the environment of a container's processes.
    Process,
}

/// The direction of travel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Direction {
    /// From the source to the destination.
    Request,
    /// From the destination back to the source.
    Reply,
}

/// The result of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Status {
    /// The step works.
    Ok,
    /// The step works, but something about it needs attention.
    Warning,
    /// This is the first step that does not work.
    Failed,
    /// The step could not be verified.
    Unknown,
    /// The packet would take this step, but an earlier one failed.
    NotReached,
}
