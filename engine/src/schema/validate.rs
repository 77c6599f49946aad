//! Parses and validates untrusted records from the shared store, so that the rest of the engine can rely on them.

use std::net::IpAddr;

use model::{Attachment, Endpoint, EndpointInterface, Host, Network};

use crate::schema::Removal;
use crate::{Error, schema};

/// Maximum length of a displayed string, such as a host name, version or container ID.
const MAX_STRING_BYTES: usize = 256;
/// The limit on address announcements that `model::NetworkSpec` enforces.
const MAX_ANNOUNCEMENTS: u32 = 3;
const MTU_RANGE: std::ops::RangeInclusive<u32> = 68..=65_535;

fn check(key: &str, valid: bool, reason: &'static str) -> Result<(), Error> {
    if valid { Ok(()) } else { Err(Error::record(key, reason)) }
}

/// Returns whether `text` is safe to log or print: bounded in length and free of control characters.
fn is_printable(text: &str) -> bool {
    text.len() <= MAX_STRING_BYTES && !text.chars().any(char::is_control)
}

/// Returns whether `address` is a unicast address at which another host could be reached.
pub(crate) fn is_host_address(address: IpAddr) -> bool {
    let broadcast = matches!(address, IpAddr::V4(address) if address.is_broadcast());
    !(address.is_unspecified() || address.is_loopback() || address.is_multicast() || broadcast)
}

/// Parses a network record and checks its key, protections, announcement count and MTU.
pub(crate) fn network(key: &str, value: &[u8]) -> Result<Network, Error> {
    let network: Network = schema::read(key, value)?;

    check(key, key == schema::network_key(&network.id), "the network ID does not match the key")?;
    check(key, network.settings.keep_promises_of(&network.id), "the network is no longer encrypted or internal")?;
    check(key, network.settings.advertise.count <= MAX_ANNOUNCEMENTS, "the announcement count exceeds the limit")?;
    check(key, network.settings.mtu.is_none_or(|mtu| MTU_RANGE.contains(&mtu)), "the MTU is out of range")?;
    Ok(network)
}

/// Parses and validates an endpoint record. Discards its attachment, because only local copies are trusted for that.
pub(crate) fn endpoint(key: &str, value: &[u8]) -> Result<Endpoint, Error> {
    let endpoint = Endpoint { attachment: Attachment::remote(), ..schema::read(key, value)? };
    check(key, key == schema::endpoint_key(&endpoint), "the endpoint does not match the key")?;

    let count = endpoint.ep_iface.addresses().count();
    check(key, count <= EndpointInterface::MAX_ADDRESSES, "the endpoint has too many IP addresses")?;
    check(key, endpoint.learned.len() <= Endpoint::MAX_LEARNED, "the endpoint has too many learned addresses")?;

    let owner = endpoint.owner.as_ref();
    let printable = owner.is_none_or(|owner| is_printable(&owner.container) && is_printable(&owner.ifname));
    check(key, printable, "the owner name is too long or contains control characters")?;
    Ok(endpoint)
}

/// Parses a host record and checks its key, name and version.
pub(crate) fn host(key: &str, value: &[u8]) -> Result<Host, Error> {
    let host: Host = schema::read(key, value)?;
    let matches_key = key == schema::host_key(&host.id) || key == schema::known_key(&host.id);
    check(key, matches_key, "the host ID does not match the key")?;

    let printable = is_printable(&host.name) && is_printable(&host.version);
    check(key, printable, "the host name or version is too long or contains control characters")?;
    check(key, host.credential.as_deref().is_none_or(is_printable), "the credential is invalid")?;
    Ok(host)
}

/// Parses and validates a host eviction record.
pub(crate) fn removal(key: &str, value: &[u8]) -> Result<Removal, Error> {
    let removal: Removal = schema::read(key, value)?;
    let is_valid_nonce =
        removal.nonce.len() <= MAX_STRING_BYTES && removal.nonce.bytes().all(|byte| byte.is_ascii_alphanumeric());
    check(
        key,
        is_valid_nonce && is_printable(&removal.by),
        "the author or nonce of the host removal is too long or contains invalid characters",
    )?;
    Ok(removal)
}

#[cfg(test)]
mod tests {
    use model::{HostId, Timestamp};

    use super::*;
    use crate::schema::json;

    #[test]
    fn invalid_network_and_host_records_are_rejected() {
        let good = crate::schema::tests::network(1, "n", "192.168.0.0/24");
        let key = schema::network_key(&good.id);
        let rejected = |change: &dyn Fn(&mut Network)| {
            let mut network = good.clone();
            change(&mut network);
            super::network(&key, &json(&network)).is_err()
        };
        assert!(!rejected(&|_| {}));
        assert!(rejected(&|n| n.id = model::NetworkId::from_entropy([2; 32])));
        assert!(rejected(&|n| n.settings.advertise.count = u32::MAX));
        assert!(rejected(&|n| n.settings.mtu = Some(u32::MAX)));
        // The error quotes the invalid value and is logged, so it must not contain control characters.
        let kind = "\u{1b}]0;owned\u{7}\nline".to_owned();
        let mut record = serde_json::to_value(&good).unwrap();
        record["settings"]["driver"]["kind"] = kind.into();
        let error = super::network("network/\n/", &json(&record)).unwrap_err().to_string();
        assert!(error.contains("owned"), "{error:?}");
        assert!(!error.contains(char::is_control), "{error:?}");

        let id = HostId::from_entropy([1; 32]);
        let good = Host {
            id: id.clone(),
            name: "node1".into(),
            vtep: [192, 168, 56, 11].into(),
            gossip: None,
            underlay_mtu: 1500,
            version: "1.0".into(),
            registered: Timestamp(0),
            machine: None,
            credential: None,
            nat: None,
            shutdown: None,
        };
        for key in [schema::host_key(&id), schema::known_key(&id)] {
            assert_eq!(host(&key, &json(&good)).unwrap(), good);
        }
        assert!(host("host/x/", &json(&good)).is_err());
        for name in ["\u{1b}]0;owned\u{7}", "a\u{9b}2J", &"x".repeat(MAX_STRING_BYTES + 1)] {
            assert!(
                host(&schema::host_key(&id), &json(&Host { name: name.into(), ..good.clone() })).is_err(),
                "{name:?}"
            );
        }
    }

    #[test]
    fn host_address_must_be_unicast_and_not_loopback() {
        for (address, expected) in [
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
            assert_eq!(is_host_address(address.parse().unwrap()), expected, "{address}");
        }
    }
}
