//! Traffic between a macvlan or ipvlan interface and its own parent, which the kernel does not deliver.
//!
//! The cause is the same whoever has created the interface, but the cure is not.

use std::net::IpAddr;

use model::view::{EndpointView, NetworkView};
use model::{DriverKind, Runtime};

use super::switch;
use crate::capture::{Handoff, Leg};
use crate::context::{Interface, RequestContext};
use crate::inventory::Site;
use crate::lookup::{containers, floating, lan};
use crate::observer::Space;
use crate::report::{Cause, Place, Step, StepKind};

/// Reports a next hop that cannot answer, because it and the sender are a parent interface and one on top of it.
pub(super) fn isolated(leg: &Leg<'_>, handoff: &Handoff<'_>) -> Option<Step> {
    let cx = leg.cx;
    let next_hop = handoff.next_hop();
    let host = &handoff.at.site.host;
    let owner = leg.capture.interfaces().find(|at| at.site.host == *host && at.has(next_hop))?;
    let is_from_container = switch::on_lan(leg, handoff.at).shares_parent();
    let (inner, parent) = if is_from_container { (handoff.at, owner) } else { (owner, handoff.at) };
    let child = switch::on_lan(leg, inner);
    if !child.shares_parent() || !leg.capture.lower(child)?.is(parent) || child.site.space == Space::Host {
        return None;
    }

    let summary = format!("The {} driver isolates {} from its own host", child.link.kind, cx.name(child.site));
    let step = Step::failed(StepKind::Interface, Cause::Isolated, cx.place_of(child), summary)
        .note(format!("The kernel passes no frames between {} and the interfaces on top of it", cx.name_of(parent)));
    let Some(endpoint) = endpoint_of(cx, inner) else {
        // The container's endpoints, if it has any, are on other networks.
        let place = Place { endpoint_id: None, network: None, network_id: None, ..step.place.clone() };
        return Some(Step { place, ..step }.with_fix(for_other_driver(leg, child)));
    };

    let network = cx.inventory.network(&endpoint.network_id)?;
    let is_known = endpoint.ips().any(|own| own == next_hop) || network.settings.floating_ips.contains(&next_hop);
    let is_link_local = plan::is_link_local(&next_hop.into());
    Some(if !is_from_container && !is_known && !is_link_local && network.driver == DriverKind::Macvlan {
        step.with_fix(for_floating_ip(cx, network, endpoint, next_hop))
    } else if !network.settings.host_access {
        step.with_fix(lan::enable_host_access(cx, network))
    } else if is_link_local {
        step.with_fix("Use an address that is not link-local")
    } else {
        step.defer_to_check("Run `trunkline check`")
    })
}

/// Returns the endpoint whose interface is `at`, unless another driver than Trunkline's has created that.
fn endpoint_of<'a>(cx: &RequestContext<'a>, at: Interface<'_>) -> Option<&'a EndpointView> {
    let Space::Container(id) = &at.site.space else { return None };
    let any = cx.inventory.endpoints().find(|endpoint| endpoint.id == *id)?;
    cx.inventory.unpinned_container(any).endpoints.into_iter().find(|endpoint| {
        let has_mac = at.link.mac.is_some() && endpoint.mac.or(endpoint.link_mac) == at.link.mac;
        has_mac || endpoint.ips().any(|own| at.has(own))
    })
}

/// Returns the fix for an `address` that the container of `endpoint` has added itself, and to which host access
/// therefore has no route.
fn for_floating_ip(cx: &RequestContext<'_>, network: &NetworkView, endpoint: &EndpointView, address: IpAddr) -> String {
    let name = &endpoint.name;
    // The host would need an address of its own to find the holder, and cannot take one from the server's pool.
    if network.settings.dhcp && address.is_ipv4() {
        let limit = format!("{address} is a floating IP, which host access does not cover on a DHCP network");
        let Some(own) = endpoint.ips().find(IpAddr::is_ipv4) else { return limit };
        let advice = format!("{limit}. On this host, use {own}, the address of {name}");
        if network.settings.host_access {
            return advice;
        }
        return format!("{advice}, with host access. {}", lan::enable_host_access(cx, network));
    }

    let all = floating::option_with(network, address);
    let mut options = vec![("floating_ips", all.as_str())];
    if !network.settings.host_access {
        options.push(("host_access", "true"));
    }
    let update = cx.set_options(&network.name, &options);
    format!("{name} has added {address} itself, so host access needs it among the floating IPs. {update}")
}

/// Returns the fix for a `child` that one of the runtime's own drivers has created.
fn for_other_driver(leg: &Leg<'_>, child: Interface<'_>) -> String {
    let cx = leg.cx;
    let general = "Use a network with Trunkline's macvlan driver in bridge mode, and with host_access=true";
    if child.link.kind == "ipvlan" {
        return general.into();
    }
    let end = [leg.from, leg.to].into_iter().find(|end| end.site.as_ref() == Some(child.site));
    let Some(found) = end.and_then(|end| containers::details(cx, end)) else { return general.into() };
    let addressed = found.container.network_addresses.iter().find(|(_, address)| child.has(*address));
    // A migration keeps the mode, and host access works only in bridge mode.
    let Some((network, _)) = addressed.filter(|_| child.link.isolation.is_none()) else { return general.into() };

    if found.container.runtime != Runtime::Docker {
        return format!(
            "Remove network {network} and its containers, and create it again with `-d trunkline-macvlan -o \
             host_access=true` in place of `-d macvlan`"
        );
    }
    let mut command = format!("trunkline network migrate {network}");
    // If that name is taken, the migrated network may get another, and an update would change the wrong one.
    if cx.inventory.networks.iter().all(|other| other.name != *network) {
        command = format!("{command} && trunkline network update {network} -o host_access=true");
    }
    let run = cx.run_in(&Site::host(&found.host), "", &command);
    format!("Move network {network} to Trunkline's driver, which has host access. {run}")
}
