//! The `.local` names of endpoints, which the DNS server publishes with multicast DNS (RFC 6762).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use crate::{Container, Endpoint, EndpointId, Labels, MacAddr, Name, Timestamp};

/// The UDP port of multicast DNS.
pub const PORT: u16 = 5353;

/// The IPv4 group of multicast DNS.
pub const GROUP_IPV4: Ipv4Addr = Ipv4Addr::new(224, 0, 0, 251);

/// The IPv6 group of multicast DNS.
pub const GROUP_IPV6: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xfb);

/// The suffix of all multicast DNS names.
pub const SUFFIX: &str = ".local";

/// The length of the longest label, in bytes (RFC 1035 section 2.3.4).
const MAX_LABEL_BYTES: usize = 63;

/// The lengths of a container's short and full ID, which runtimes use as its default hostname.
const ID_LENGTHS: [usize; 2] = [12, 64];

/// What the DNS server needs to publish an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MdnsEndpoint {
    /// The names that the endpoint should have, from [`names`].
    pub names: Vec<MdnsName>,
    /// The endpoint's MAC address, unless it shares the parent interface's.
    pub mac: Option<MacAddr>,
    /// The source of messages over IPv6 while the endpoint has no other IPv6 address. It is never published.
    pub link_local: Option<IpAddr>,
    /// The labels that a local endpoint holds, according to the DNS server's latest report.
    pub held: Vec<String>,
    /// The subnets of the endpoint's addresses.
    pub subnets: Vec<IpNet>,
    /// Creation time. The oldest endpoint gets a name that is free.
    pub created: Timestamp,
}

/// A name that an endpoint should have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MdnsName {
    /// The name in lowercase, without [`SUFFIX`].
    pub label: String,
    /// Identifies the service. Endpoints share a name if this is equal, and compete for it otherwise.
    pub owner: String,
}

/// The DNS server's report on the names of a local endpoint. Names that it is still probing are in neither list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MdnsStatus {
    /// Endpoint ID.
    pub endpoint: EndpointId,
    /// The labels that the endpoint holds, in the order of [`MdnsEndpoint::names`].
    pub held: Vec<String>,
    /// The labels that others answer for, each with an address of the other party. If a label is also in `held`, that
    /// party is a container without a right to it.
    pub conflicts: Vec<(String, IpAddr)>,
}

/// Returns the names that `endpoint` asks for: its name label, Compose service, hostname, aliases and container name.
/// A one-off container asks only for the last of these, and an exposed service only for its aliases.
pub fn names(endpoint: &Endpoint) -> Vec<MdnsName> {
    names_with_scope(endpoint, "")
}

/// Returns the [`names`] of an endpoint on another host, whose Compose project is unrelated to any on this one.
///
/// Compose names a project after its folder, so many hosts have one called `docker`. Only the owners of remote names
/// include the host, because those of local names are stored.
pub fn remote_names(endpoint: &Endpoint) -> Vec<MdnsName> {
    names_with_scope(endpoint, endpoint.host.as_str())
}

fn names_with_scope(endpoint: &Endpoint, scope: &str) -> Vec<MdnsName> {
    // Without its project, the container could share a name with another project's.
    if !endpoint.is_identified() {
        return Vec::new();
    }

    let container = &endpoint.container;
    let labeled = endpoint.url_labels().name.and_then(|name| Container::field(&name));
    let service = endpoint.aliases.iter().filter(|alias| is_service(endpoint, alias.as_str()));
    let aliases = chosen_aliases(endpoint);

    let mut wanted = Vec::new();
    if endpoint.exposed.is_some() {
        wanted.extend(&endpoint.aliases);
    } else if !endpoint.options.labels.compose().is_job() {
        wanted.extend(&labeled);
        wanted.extend(service);
        wanted.extend(&container.hostname);
        wanted.extend(&aliases);
        wanted.extend(&container.hostname_alias);
    }
    if endpoint.exposed.is_none() {
        wanted.extend(own_name(endpoint));
    }

    let mut names: Vec<MdnsName> = Vec::new();
    for name in wanted {
        let Some(label) = label_of(name.as_str()) else { continue };
        let Some(label) = label_of(&container.name_on_lan(&label)) else { continue };
        if names.iter().all(|known| known.label != label) {
            names.push(MdnsName { label, owner: owner(endpoint, aliases.contains(&name), scope) });
        }
    }
    names
}

/// Returns the aliases that the user has chosen, and so may share, without the names that the runtime lists among them.
pub fn chosen_aliases(endpoint: &Endpoint) -> Vec<&Name> {
    let mut aliases = Vec::from_iter(&endpoint.aliases);
    aliases.retain(|alias| Some(*alias) != own_name(endpoint) && !is_service(endpoint, alias.as_str()));

    // Remove only the last one, because the user may have given the same alias.
    if aliases.last().copied() == endpoint.container.hostname_alias.as_ref() {
        aliases.pop();
    }
    aliases
}

fn own_name(endpoint: &Endpoint) -> Option<&Name> {
    if endpoint.has_runtime() { endpoint.container.name.as_ref() } else { Some(&endpoint.name) }
}

/// Returns whether `name` is the Compose service of `endpoint`.
pub fn is_service(endpoint: &Endpoint, name: &str) -> bool {
    endpoint.options.labels.compose().service.is_some_and(|service| service.eq_ignore_ascii_case(name))
}

/// Converts a name to a label. Returns `None` for a name in another domain, and for a container ID.
pub fn label_of(name: &str) -> Option<String> {
    let name = name.to_ascii_lowercase();
    let label = name.strip_suffix(SUFFIX).unwrap_or(&name);

    let is_id = ID_LENGTHS.contains(&label.len()) && label.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_id || label.is_empty() || label.len() > MAX_LABEL_BYTES || label.contains('.') || label == "localhost" {
        return None;
    }
    Some(label.to_owned())
}

/// Returns [`MdnsName::owner`]. Outside of projects, containers share only aliases, as they do in Docker's DNS. A
/// service shares its other names only within one `scope`.
fn owner(endpoint: &Endpoint, is_alias: bool, scope: &str) -> String {
    let labels = &endpoint.options.labels;
    let namespace = endpoint.container.namespace.as_ref().map_or("", Name::as_str);
    let kind = if endpoint.container.rootless { "user" } else { "namespace" };
    let is_orchestrated = endpoint.container.namespace.is_some() && !endpoint.container.rootless;
    let scope = if is_alias || is_orchestrated { "" } else { scope };

    let member = labels.compose();
    match member.project.zip(member.service) {
        // Each host names its exposed services by itself, so those of two hosts are never replicas.
        Some((project, service)) if endpoint.exposed.is_some() => format!("{}/{project}/{service}", endpoint.host),
        None if endpoint.exposed.is_some() => format!("{}/{}", endpoint.host, endpoint.display_name()),
        Some((project, service)) if !member.is_job() => {
            format!("{scope}{kind}/{namespace}/service/{project}/{service}")
        }
        _ if is_alias && labels.get(Labels::UNKNOWN).is_none() => format!("{kind}/{namespace}/alias"),
        // Kubernetes and Nomad name their pods and jobs for the whole cluster, and a job's allocations are replicas.
        _ if is_orchestrated => format!("{kind}/{namespace}/container/{}", endpoint.display_name()),
        // Other names are unique only on one host, so a namesake on another host is unrelated.
        _ => format!("{kind}/{namespace}/container/{}/{}", endpoint.host, endpoint.display_name()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_single_labels_that_are_not_ids_are_published() {
        for (name, label) in [("Web_1", "web_1"), ("nas.LOCAL", "nas"), ("cafe", "cafe")] {
            assert_eq!(label_of(name).as_deref(), Some(label));
        }
        for name in ["0123456789ab", "web.example.com", ".local", "localhost", &"x".repeat(64)] {
            assert_eq!(label_of(name), None, "{name}");
        }
    }
}
