//! Reading records that other hosts wrote, or whoever else can write to the shared store. What no Trunkline writes is
//! refused here, so that nothing behind this file has to expect it.

use crate::Error;
use crate::schema::{Removal, endpoint_key, host_key, known_key, network_key, read};
use model::{Attachment, Endpoint, Host, Network};
use std::net::IpAddr;

/// The longest text that stands in a line for people: names of hosts, versions, containers' identifiers.
const LONGEST: usize = 256;
/// As `model::NetworkSpec` accepts them.
const MOST_ANNOUNCEMENTS: u32 = 3;
const MTU: std::ops::RangeInclusive<u32> = 68..=65_535;

fn check(key: &str, holds: bool, reason: &'static str) -> Result<(), Error> {
    if holds { Ok(()) } else { Err(Error::record(key, reason)) }
}

/// Whether a text can stand in a log and on a terminal: an escape sequence would be obeyed there.
fn is_plain(text: &str) -> bool {
    text.len() <= LONGEST && !text.chars().any(char::is_control)
}

/// Whether others can be sent packets there.
pub(crate) fn is_host_address(address: IpAddr) -> bool {
    let broadcast = matches!(address, IpAddr::V4(address) if address.is_broadcast());
    !(address.is_unspecified() || address.is_loopback() || address.is_multicast() || broadcast)
}

/// A network.
pub(crate) fn network(key: &str, value: &[u8]) -> Result<Network, Error> {
    let network: Network = read(key, value)?;
    // Hosts that share a store have a record each for their own addresses. One that was moved there from a host's own
    // store has them still: they stay claimed, and each host gets others.
    let network = Network { host_access_addresses: Vec::new(), ..network };
    check(key, key == network_key(&network.id), "the network ID does not match the key")?;
    check(key, network.settings.advertise.count <= MOST_ANNOUNCEMENTS, "the announcement count exceeds the limit")?;
    check(key, network.settings.mtu.is_none_or(|mtu| MTU.contains(&mtu)), "the MTU is out of range")?;
    Ok(network)
}

/// An endpoint of any host. Where its link lives is no other host's affair, and this host knows that of its own.
pub(crate) fn endpoint(key: &str, value: &[u8]) -> Result<Endpoint, Error> {
    let endpoint = Endpoint { attachment: Attachment::remote(), ..read(key, value)? };
    check(key, key == endpoint_key(&endpoint), "the endpoint does not match the key")?;
    let owner = endpoint.owner.as_ref();
    let plain = owner.is_none_or(|owner| is_plain(&owner.container) && is_plain(&owner.ifname));
    check(key, plain, "the owner name is too long or contains control characters")?;
    Ok(endpoint)
}

/// A host.
pub(crate) fn host(key: &str, value: &[u8]) -> Result<Host, Error> {
    let host: Host = read(key, value)?;
    check(key, key == host_key(&host.id) || key == known_key(&host.id), "the host ID does not match the key")?;
    let plain = is_plain(&host.name) && is_plain(&host.version);
    check(key, plain, "the host name or version is too long or contains control characters")?;
    Ok(host)
}

/// Word of a host's removal.
pub(crate) fn removal(key: &str, value: &[u8]) -> Result<Removal, Error> {
    let removal: Removal = read(key, value)?;
    let nonce = removal.nonce.len() <= LONGEST && removal.nonce.bytes().all(|byte| byte.is_ascii_alphanumeric());
    check(
        key,
        nonce && is_plain(&removal.by),
        "the author or nonce of the host removal is too long or contains invalid characters",
    )?;
    Ok(removal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::json;
    use model::{HostId, Timestamp};

    /// Of a network that was made on one host's own store, and carried to a shared one.
    #[test]
    fn a_networks_record_gives_hosts_no_addresses() {
        let net = crate::schema::tests::network(1, "n", "192.168.0.0/24");
        let moved = Network { host_access_addresses: vec![[8, 8, 8, 8].into()], ..net.clone() };
        assert_eq!(network(&network_key(&net.id), &json(&moved)).unwrap(), net);
    }

    #[test]
    fn what_no_trunkline_writes_is_refused() {
        let good = crate::schema::tests::network(1, "n", "192.168.0.0/24");
        let key = network_key(&good.id);
        let refused = |change: &dyn Fn(&mut Network)| {
            let mut network = good.clone();
            change(&mut network);
            super::network(&key, &json(&network)).is_err()
        };
        assert!(!refused(&|_| {}));
        assert!(refused(&|n| n.id = model::NetworkId::from_entropy([2; 32])));
        assert!(refused(&|n| n.settings.advertise.count = u32::MAX));
        assert!(refused(&|n| n.settings.mtu = Some(u32::MAX)));
        // The reason tells what stands there, and goes to a log.
        let kind = "\u{1b}]0;owned\u{7}\nline".to_owned();
        let mut record = serde_json::to_value(&good).unwrap();
        record["settings"]["driver"]["kind"] = kind.into();
        let error = super::network("network/\n/", &json(&record)).unwrap_err().to_string();
        assert!(error.contains("owned") && !error.contains(char::is_control), "{error:?}");

        let id = HostId::from_entropy([1; 32]);
        let good = Host {
            schema: Host::SCHEMA,
            id: id.clone(),
            name: "node1".into(),
            vtep: [192, 168, 56, 11].into(),
            gossip: None,
            underlay_mtu: 1500,
            version: "1.0".into(),
            registered: Timestamp(0),
            runs_in: None,
        };
        for key in [host_key(&id), known_key(&id)] {
            assert_eq!(host(&key, &json(&good)).unwrap(), good);
        }
        assert!(host("host/x/", &json(&good)).is_err());
        for name in ["\u{1b}]0;owned\u{7}", "a\u{9b}2J", &"x".repeat(LONGEST + 1)] {
            assert!(host(&host_key(&id), &json(&Host { name: name.into(), ..good.clone() })).is_err(), "{name:?}");
        }
    }

    #[test]
    fn addresses_that_packets_can_be_sent_to() {
        for (address, is) in [
            ("192.168.56.11", true),
            ("fe80::1", true),
            ("0.0.0.0", false),
            ("127.0.0.1", false),
            ("255.255.255.255", false),
            ("239.1.1.1", false),
            ("::", false),
            ("::1", false),
            ("ff02::1", false),
        ] {
            assert_eq!(is_host_address(address.parse().unwrap()), is, "{address}");
        }
    }
}
