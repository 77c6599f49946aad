//! Removes the findings that are only symptoms of another finding, so that one cause is reported once.

use std::collections::BTreeSet;

use model::view::Finding;
use model::{FindingCode as Code, Network, Subject};
use plan::LinkInfo;

use crate::context::Context;
use crate::machine::this_host;

/// The findings that a host reports about others when it is itself cut off.
const ISOLATION_SYMPTOMS: [Code; 9] = [
    Code::StoreMemberDown,
    Code::HostUnreachable,
    Code::HostDaemonUnreachable,
    Code::HostHeartbeatMissing,
    Code::WireguardPeerUnreachable,
    Code::NatBlocksTunnel,
    Code::VxlanBlocked,
    Code::PathMtuTooSmall,
    Code::DnsUpstreamUnreachable,
];

const PARENT_PROBLEMS: [Code; 3] = [Code::ParentMissing, Code::ParentDown, Code::ParentNoCarrier];

/// Replaces the symptoms in `found` with their causes. `networks` are the networks that were checked.
pub(super) fn keep_causes(cx: &Context, networks: &[Network], found: &mut Vec<Finding>) {
    if let Err(error) = this_host::require_membership(&cx.config) {
        found.retain(|finding| !suggests_isolation(finding));
        found.insert(0, Finding::new(Code::HostRemoved, Subject::Host, &cx.this_host.name, error));
    }
    let has_moved = found.iter().any(|f| f.code == Code::HostAddressChanged && f.name == cx.this_host.name);
    if has_moved && cx.records.outage().is_some() {
        found.retain(|finding| !suggests_isolation(finding));
    }
    if found.is_empty() {
        return;
    }

    for network in networks {
        remove_lan_symptoms(cx, network, found);
    }

    if found.iter().any(suggests_isolation)
        && let Some(cause) = disconnected_underlay(cx)
    {
        found.retain(|finding| !ISOLATION_SYMPTOMS.contains(&finding.code));
        let mut users = networks.iter().filter(|n| n.parent.as_ref().is_some_and(|name| name.as_str() == cause.name));
        if !users.any(|network| has_parent_problem(network, found)) {
            found.push(cause);
        }
    }

    // The rules in a sandbox lose their hook along with the interface.
    let unlinked: Vec<_> = found.iter().filter(|f| f.code == Code::InterfaceMissing).map(|f| f.name.clone()).collect();
    found.retain(|f| f.code != Code::PolicyNotEnforced || f.object != Subject::Endpoint || !unlinked.contains(&f.name));

    // The host reaches a container again once that has followed it to the new subnet.
    let stale: Vec<_> = found.iter().filter(|f| f.code == Code::DhcpSubnetChanged).map(|f| f.name.clone()).collect();
    found
        .retain(|f| f.code != Code::HostAccessUnavailable || f.object != Subject::Endpoint || !stale.contains(&f.name));
}

fn suggests_isolation(finding: &Finding) -> bool {
    finding.code == Code::StoreUnreachable || ISOLATION_SYMPTOMS.contains(&finding.code)
}

fn concerns(finding: &Finding, network: &Network) -> bool {
    finding.object == Subject::Network && finding.name == network.name.as_str()
}

fn has_parent_problem(network: &Network, found: &[Finding]) -> bool {
    found.iter().any(|finding| PARENT_PROBLEMS.contains(&finding.code) && concerns(finding, network))
}

/// Removes the findings that follow from `network` being cut off from the LAN, such as those about its gateway.
fn remove_lan_symptoms(cx: &Context, network: &Network, found: &mut Vec<Finding>) {
    let Some(parent) = &network.parent else { return };
    let is_port_filter =
        |f: &Finding| f.code == Code::MacAddressFiltered && f.object == Subject::Parent && f.name == parent.as_str();
    let is_disconnected = has_parent_problem(network, found);
    if !is_disconnected && !found.iter().any(is_port_filter) {
        return;
    }

    let endpoints: BTreeSet<String> =
        cx.registry.lock().endpoints.on(&network.id).iter().map(|endpoint| endpoint.display_name()).collect();
    found.retain(|finding| match finding.code {
        Code::MacAddressFiltered if is_port_filter(finding) => !is_disconnected,
        Code::GatewayUnreachable | Code::DhcpServerUnreachable | Code::MacAddressFiltered => {
            !concerns(finding, network)
        }
        // The network's host interfaces were deleted with the parent, and cannot be repaired without it.
        Code::ConfigurationDrift => !(is_disconnected && finding.name.ends_with(&format!(" network {}", network.name))),
        Code::DhcpLeaseExpired => !endpoints.contains(&finding.name),
        _ => true,
    });
}

/// Reports that this host's underlay address is missing, or that its interface is down or has no carrier.
fn disconnected_underlay(cx: &Context) -> Option<Finding> {
    let local = cx.this_host.address().local.filter(|local| !local.is_loopback())?;
    let addresses = cx.kernel.host_addresses(None).ok()?;
    let Some(address) = addresses.iter().find(|own| own.address.addr() == local) else {
        // A remembered MTU shows that the address was assigned before.
        cx.config.last_underlay_mtu?;
        let hint = "bring up its interface, or choose another address with the daemon's --advertise setting";
        let problem = format!("{local} is on no interface, so this host cannot reach other hosts; hint: {hint}");
        return Some(Finding::new(Code::UnderlayDown, Subject::Host, &cx.this_host.name, problem));
    };

    let LinkInfo { name, up, carrier, .. } = cx.kernel.host_link_by_index(address.link).ok()??;
    let (state, hint) = if !up {
        ("is down", format!("run `ip link set {name} up`"))
    } else if !carrier {
        ("has no carrier", "check the cable and the switch port".to_owned())
    } else {
        return None;
    };
    let problem = format!("interface {name} {state}, so this host cannot reach other hosts; hint: {hint}");
    Some(Finding::new(Code::UnderlayDown, Subject::Link, name, problem))
}
