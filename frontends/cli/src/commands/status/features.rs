//! Describes the optional features of networks and containers in the tree.

use model::HostId;
use model::view::MulticastMode;
use topology::{Endpoint, Network, Purpose, Reserved};

use super::tree::Node;
use crate::output::style;
use crate::output::style::Tone;

/// The maximum width of a name or a list of names, in columns.
const MAX_NAMES: usize = 36;
/// The maximum number of floating IPs that are listed for a network.
const MAX_FLOATING: usize = 4;
/// The maximum number of `.local` names that are listed for a container, besides the one in its URLs.
const MAX_LOCAL_NAMES: usize = 4;

fn reserved(network: &Network, purpose: Purpose) -> impl Iterator<Item = &Reserved> {
    network.subnets.iter().flat_map(|subnet| &subnet.reserved).filter(move |reserved| reserved.purpose == purpose)
}

/// Adds the settings that are the same on all hosts.
pub(super) fn add_network_details(node: &mut Node, network: &Network) {
    if !network.bandwidth.is_empty() {
        node.detail(Tone::Dim, format!("default limit {}", network.bandwidth));
    }

    for floating in reserved(network, Purpose::Floating).take(MAX_FLOATING) {
        let holder =
            floating.name.as_ref().map(|name| format!(" on {}", style::truncate(name, MAX_NAMES))).unwrap_or_default();
        node.detail(Tone::Dim, format!("floating {}{holder}", floating.address));
    }
    let more = reserved(network, Purpose::Floating).skip(MAX_FLOATING).count();
    if more > 0 {
        node.detail(Tone::Dim, format!("and {more} more"));
    }
}

/// Adds the state of a network on one host.
pub(super) fn add_host_details(node: &mut Node, network: &Network, host: &HostId) {
    for access in reserved(network, Purpose::HostAccess).filter(|access| access.host.as_ref() == Some(host)) {
        node.detail(Tone::Dim, format!("host access {}", access.address));
    }

    let attachment = network.hosts.iter().find(|attachment| attachment.host == *host);
    match attachment.and_then(|attachment| attachment.multicast) {
        Some(MulticastMode::Mdb) => node.detail(Tone::Dim, "multicast: to members"),
        Some(MulticastMode::Flood) => node.detail(Tone::Dim, "multicast: flooded"),
        None if network.multicast => node.detail(Tone::Dim, "multicast"),
        None => {}
    }
}

/// Adds a container's URLs, and the `.local` names that they do not already show.
///
/// The URLs are plain text, which terminals turn into links.
pub(super) fn add_names(node: &mut Node, endpoint: &Endpoint) {
    let mut names: Vec<&str> = endpoint.mdns_names.iter().map(String::as_str).collect();
    for url in &endpoint.urls {
        node.detail(Tone::Accent, url);
        names.retain(|name| url.split(['/', ':']).all(|part| part != *name));
    }

    for name in names.iter().take(MAX_LOCAL_NAMES) {
        node.detail(Tone::Plain, style::truncate(name, MAX_NAMES));
    }
    if names.len() > MAX_LOCAL_NAMES {
        node.detail(Tone::Dim, format!("and {} more", names.len() - MAX_LOCAL_NAMES));
    }
}

/// Returns whether a container has neither a problem nor a feature that only the tree shows.
pub(super) fn is_plain(endpoint: &Endpoint, network: &Network) -> bool {
    endpoint.findings.is_empty()
        && endpoint.policy.is_none()
        && endpoint.floating_ips.is_empty()
        && endpoint.bandwidth == network.bandwidth
}

pub(super) fn add_endpoint_details(node: &mut Node, endpoint: &Endpoint) {
    for address in &endpoint.floating_ips {
        node.detail(Tone::Plain, format!("holds {address}"));
    }
    if !endpoint.bandwidth.is_empty() {
        node.detail(Tone::Dim, format!("limit {}", endpoint.bandwidth));
    }

    let Some(policy) = &endpoint.policy else { return };
    let directions = if policy.ingress == policy.egress {
        ""
    } else if policy.ingress {
        "ingress "
    } else {
        "egress "
    };
    // A container whose identity is unknown is isolated without being selected.
    let names = if policy.policies.is_empty() { "isolated".to_owned() } else { policy.policies.join(", ") };
    node.detail(Tone::Dim, format!("{directions}policy: {}", style::truncate(&names, MAX_NAMES)));

    if !policy.unprotected.is_empty() {
        let names = style::truncate(&policy.unprotected.join(", "), MAX_NAMES);
        node.detail(Tone::Warning, format!("unprotected: {names}"));
    }
}
