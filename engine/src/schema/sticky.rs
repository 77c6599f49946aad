//! Records the addresses of removed endpoints in `former/<nid>/<name>/`, so that recreated endpoints can reuse them.
//!
//! Each record is written with its endpoint's removal and is only a hint to the allocator. Docker endpoints have no
//! stable name, so they are keyed by address, which preserves the release order across daemon restarts.

use crate::schema;
use model::{Endpoint, MacAddr, Name, NameKind, Network, NetworkId, Owner, Runtime, Timestamp};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use store::Txn;

pub(crate) const PREVIOUS_ASSIGNMENTS: &str = "former/";

/// The addresses that an endpoint had when it was removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PreviousAssignment {
    /// The version of this record's layout.
    pub(crate) schema: u32,
    /// One address for each of the network's IP families.
    pub(crate) addresses: Vec<IpAddr>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mac: Option<MacAddr>,
    /// Whether the endpoint requested a static address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) fixed: bool,
    /// When the endpoint was removed, by its host's clock.
    pub(crate) left: Timestamp,
}

/// A removed endpoint's assignment, and the names of the older assignments that it evicts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Departure {
    pub(crate) name: Name,
    pub(crate) assignment: PreviousAssignment,
    pub(crate) evicted: Vec<String>,
}

/// Returns the key prefix of a network's previous assignments.
pub(crate) fn prefix(network: &NetworkId) -> String {
    format!("{PREVIOUS_ASSIGNMENTS}{network}/")
}

/// Parses the network ID and endpoint name from an assignment's key.
pub(crate) fn parse_key(key: &str) -> Option<(NetworkId, &str)> {
    let (network, name) = key.strip_prefix(PREVIOUS_ASSIGNMENTS)?.strip_suffix('/')?.split_once('/')?;
    Some((network.parse().ok()?, name))
}

/// Returns the name that identifies an endpoint when it is recreated, or `None` if it has no stable name.
///
/// Runtimes name endpoints by ID and pass the container name as the first alias. Docker provides it too late or never.
pub(crate) fn stable_name<'a>(name: Option<&'a Name>, owner: Option<&Owner>, aliases: &'a [Name]) -> Option<&'a Name> {
    let own = name.filter(|name| !is_generated(name.as_str()));
    match owner.map(|owner| owner.engine) {
        Some(Runtime::Docker) => None,
        Some(_) => aliases.first().or(own),
        None => own,
    }
}

/// Returns the [`stable_name`] of an existing endpoint.
pub(crate) fn name_of(endpoint: &Endpoint) -> Option<&Name> {
    stable_name(Some(&endpoint.name), endpoint.owner.as_ref(), &endpoint.aliases)
}

/// Returns whether `name` was generated from an endpoint or sandbox ID.
fn is_generated(name: &str) -> bool {
    let digits = name.strip_prefix("ep-").or_else(|| name.strip_prefix("sb-"));
    digits.is_some_and(|digits| digits.len() >= 12 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Returns the name and assignment to record when `endpoint` is removed.
///
/// Returns `None` if there is no name to use as the key, or if a DHCP server manages the addresses.
pub(crate) fn assignment_of(
    network: &Network,
    endpoint: &Endpoint,
    now: Timestamp,
) -> Option<(Name, PreviousAssignment)> {
    let addresses: Vec<IpAddr> = endpoint.ep_iface.addresses().map(|address| address.addr()).collect();
    let is_docker = endpoint.owner.as_ref().is_some_and(|owner| owner.engine == Runtime::Docker);
    let by_address = || Name::new(NameKind::Endpoint, &addresses.first()?.to_string().replace(':', "-")).ok();
    let name = name_of(endpoint).cloned().or_else(|| by_address().filter(|_| is_docker))?;
    let assignment =
        PreviousAssignment { schema: 1, addresses, mac: endpoint.ep_iface.mac, fixed: endpoint.fixed, left: now };
    (!network.settings.dhcp).then_some((name, assignment))
}

/// Extends `txn` to write the assignment in `departure` and delete the evicted ones.
pub(crate) fn add(txn: Txn, network: &NetworkId, departure: Option<&Departure>) -> Txn {
    let Some(Departure { name, assignment, evicted }) = departure else { return txn };
    let key = |name: &str| format!("{}{name}/", prefix(network));
    let txn = txn.put(key(name.as_str()), schema::json(assignment));
    evicted.iter().fold(txn, |txn, name| txn.delete(key(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_name_depends_on_runtime_and_ignores_generated_names() {
        let name = |text: &str| Name::new(NameKind::Endpoint, text).unwrap();
        let owner = |engine| Some(Owner { engine, container: "0123".into(), ifname: "eth0".into() });
        let (podman, docker, cni) = (owner(Runtime::Podman), owner(Runtime::Docker), owner(Runtime::Cni));
        let (generated, aliases) = (name("ep-0123456789ab"), [name("web"), name("www")]);
        for (own, owner, aliases, expected) in [
            (name("web"), &None, &[][..], Some("web")),
            // Without a runtime, aliases are only DNS names and need not be unique.
            (generated.clone(), &None, &aliases, None),
            (name("sb-0123456789ab"), &None, &[], None),
            (name("ep-one"), &None, &[], Some("ep-one")),
            (generated.clone(), &podman, &aliases, Some("web")),
            (generated.clone(), &podman, &[], None),
            (generated, &docker, &aliases, None),
            (name("0123"), &cni, &aliases, Some("web")),
            (name("0123"), &cni, &[], Some("0123")),
        ] {
            assert_eq!(stable_name(Some(&own), owner.as_ref(), aliases).map(Name::as_str), expected, "{own} {owner:?}");
        }
    }
}
