//! What endpoints had that left, by the names under which they come back: `former/<nid>/<name>/`. Docker's have no such
//! name, and are known by their address, so that it rests also after the daemon's restart. Each is written with its
//! endpoint's removal. They are hints: without one an endpoint gets what the address plan gives everybody.

use crate::{Error, schema};
use model::{Endpoint, MacAddr, Name, NameKind, Network, NetworkId, Owner, Runtime, Timestamp};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;
use store::Txn;

pub(crate) const FORMER: &str = "former/";

/// What an endpoint had.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Former {
    /// The version of this record's layout.
    pub(crate) schema: u32,
    /// One of each of the network's families.
    pub(crate) addresses: Vec<IpAddr>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mac: Option<MacAddr>,
    /// Whether its address was asked for by name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) fixed: bool,
    /// When it left, by its host's clock.
    pub(crate) left: Timestamp,
}

/// An endpoint's record, and whose records go for it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Departure {
    pub(crate) name: Name,
    pub(crate) had: Former,
    pub(crate) forgotten: Vec<String>,
}

/// What the records of a network's former endpoints begin with.
pub(crate) fn prefix(network: &NetworkId) -> String {
    format!("{FORMER}{network}/")
}

/// The network and the name that a record's key names.
pub(crate) fn parse_key(key: &str) -> Option<(NetworkId, &str)> {
    let (network, name) = key.strip_prefix(FORMER)?.strip_suffix('/')?.split_once('/')?;
    Some((network.parse().ok()?, name))
}

pub(crate) fn read(key: &str, value: &[u8]) -> Result<Former, Error> {
    schema::read(key, value)
}

/// The name under which an endpoint comes back. Container engines name endpoints by identifiers, and tell the
/// container's name as the first alias; Docker tells it too late or not at all. None: it has no name that lasts.
pub(crate) fn lasting_name<'a>(name: Option<&'a Name>, owner: Option<&Owner>, aliases: &'a [Name]) -> Option<&'a Name> {
    let own = name.filter(|name| !is_made_up(name.as_str()));
    match owner.map(|owner| owner.engine) {
        Some(Runtime::Docker) => None,
        Some(_) => aliases.first().or(own),
        None => own,
    }
}

/// The same of one that is there.
pub(crate) fn name_of(endpoint: &Endpoint) -> Option<&Name> {
    lasting_name(Some(&endpoint.name), endpoint.owner.as_ref(), &endpoint.aliases)
}

/// Whether a name was made of an identifier, for want of another one.
fn is_made_up(name: &str) -> bool {
    let digits = name.strip_prefix("ep-").or_else(|| name.strip_prefix("sb-"));
    digits.is_some_and(|digits| digits.len() >= 12 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// What is to be remembered of an endpoint that leaves now, if anything. Leased addresses their server remembers.
pub(crate) fn of(network: &Network, endpoint: &Endpoint, now: Timestamp) -> Option<(Name, Former)> {
    let addresses: Vec<IpAddr> = endpoint.ep_iface.addresses().map(|address| address.addr()).collect();
    let is_dockers = endpoint.owner.as_ref().is_some_and(|owner| owner.engine == Runtime::Docker);
    let by_address = || Name::new(NameKind::Endpoint, &addresses.first()?.to_string().replace(':', "-")).ok();
    let name = name_of(endpoint).cloned().or_else(|| by_address().filter(|_| is_dockers))?;
    let had = Former { schema: 1, addresses, mac: endpoint.ep_iface.mac, fixed: endpoint.fixed, left: now };
    (!network.settings.dhcp).then_some((name, had))
}

/// Adds the record to an endpoint's removal.
pub(crate) fn add(txn: Txn, network: &NetworkId, departure: Option<&Departure>) -> Txn {
    let Some(Departure { name, had, forgotten }) = departure else { return txn };
    let key = |name: &str| format!("{}{name}/", prefix(network));
    let txn = txn.put(key(name.as_str()), schema::json(had));
    forgotten.iter().fold(txn, |txn, name| txn.delete(key(name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_last() {
        let name = |text: &str| Name::new(NameKind::Endpoint, text).unwrap();
        let owner = |engine| Some(Owner { engine, container: "0123".into(), ifname: "eth0".into() });
        let (podman, docker, cni) = (owner(Runtime::Podman), owner(Runtime::Docker), owner(Runtime::Cni));
        let (made_up, aliases) = (name("ep-0123456789ab"), [name("web"), name("www")]);
        for (own, owner, aliases, lasting) in [
            (name("web"), &None, &[][..], Some("web")),
            // These are for those who look it up; others may have them, too.
            (made_up.clone(), &None, &aliases, None),
            (name("sb-0123456789ab"), &None, &[], None),
            (name("ep-one"), &None, &[], Some("ep-one")),
            (made_up.clone(), &podman, &aliases, Some("web")),
            (made_up.clone(), &podman, &[], None),
            (made_up, &docker, &aliases, None),
            (name("0123"), &cni, &aliases, Some("web")),
            (name("0123"), &cni, &[], Some("0123")),
        ] {
            assert_eq!(lasting_name(Some(&own), owner.as_ref(), aliases).map(Name::as_str), lasting, "{own} {owner:?}");
        }
    }
}
