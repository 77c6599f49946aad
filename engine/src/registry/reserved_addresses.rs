//! Addresses that stand alone: an engine has asked for them, and no endpoint has them yet, or any more.

use ipnet::IpNet;
use model::{HostId, Name, NetworkId, Runtime, Timestamp};
use std::net::IpAddr;

/// A claim of this host's without an endpoint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReservedAddress {
    pub(crate) network: NetworkId,
    pub(crate) address: IpAddr,
    /// The claim's revision in the store.
    pub(crate) revision: u64,
    /// Since when it stands alone.
    pub(crate) since: Timestamp,
    /// Whether it was asked for by name, as far as this daemon knows.
    pub(crate) fixed: bool,
    /// What the container is called that it is for, if its engine has said so.
    pub(crate) called: Option<Name>,
}

/// The value of a claim without an endpoint.
pub(crate) fn owner(engine: Runtime, host: &HostId, since: Timestamp) -> String {
    format!("{engine} {host} {}", since.0)
}

/// Whose claim this is, if it stands alone, and since when.
pub(crate) fn read_owner(value: &[u8]) -> Option<(HostId, Timestamp)> {
    let text = std::str::from_utf8(value).ok()?;
    let mut words = text.split(' ');
    let engines = [Runtime::Cni, Runtime::Docker, Runtime::Podman].map(|e| e.to_string());
    let engine = words.next()?;
    let (host, since) = (words.next()?.parse().ok()?, words.next()?.parse().ok()?);
    (words.next().is_none() && engines.iter().any(|e| e == engine)).then_some((host, Timestamp(since)))
}

/// Which address of a network is wanted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// This one.
    Address(IpAddr),
    /// Any of this subnet.
    In(IpNet),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn owners_of_claims() {
        let (host, since) = (HostId::from_entropy([3; 32]), Timestamp(17));
        let text = owner(Runtime::Docker, &host, since);
        assert_eq!(read_owner(text.as_bytes()), Some((host.clone(), since)));
        for other in [format!("endpoint {host}"), format!("host {host}"), format!("docker {host}"), "docker".into()] {
            assert_eq!(read_owner(other.as_bytes()), None, "{other}");
        }
    }
}
