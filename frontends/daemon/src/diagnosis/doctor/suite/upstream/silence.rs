//! Decides whether a container may be meant to get no response from its resolver.

use std::net::IpAddr;

use engine::Outcome;
use explain::Family;
use explain::observation::Route;
use model::view::{EndpointView, Finding};
use model::{FindingCode, Settings, Subject};
use probe::path::liveness::DnsStatus;

use super::{TEST, Upstream};
use crate::diagnosis::doctor::container::Container;
use crate::diagnosis::doctor::sender::{Sender, WAIT};

/// Judges a container whose servers have never responded. `inherited` are those that the host uses too.
///
/// A site without DNS looks the same, so this is no fault. A host without a default route is offline on purpose.
pub(super) fn of_host(inherited: &[IpAddr]) -> Outcome {
    let Some(server) = inherited.iter().find(|server| Sender::Host.router(Family::of(**server)).is_some()) else {
        return Outcome::Skipped("no DNS server responds to this host either, so the site may have none".into());
    };

    // The first queries were too brief for a distant server.
    let wait = WAIT / inherited.len() as u32;
    if let Some(slow) = inherited.iter().find(|server| Sender::Host.dns_status(**server, wait) >= DnsStatus::Failed) {
        return Outcome::Unknown(format!("DNS server {slow} responds slowly or only at times"));
    }

    let message = "containers cannot resolve public names, because the DNS server that they inherit does not respond \
                   to this host either; hint: check the internet connection and that server, or replace it in \
                   /etc/resolv.conf";
    let warning = Finding::new(FindingCode::HostResolverSilent, Subject::Dns, server.to_string(), message);
    Outcome::Warning(warning.into())
}

/// Returns why it would be no fault if the container got no response.
pub(super) fn excuse(container: &Container<'_>, upstream: &Upstream<'_>) -> Option<String> {
    let uplink = container.uplink_kind(Family::Ipv4).or_else(|| container.uplink_kind(Family::Ipv6));
    if let Some(reason) = restriction(&container.network.settings, container.endpoint, uplink) {
        return Some(reason.into());
    }
    if is_beyond_own_lan(container, upstream) {
        return Some(format!("no public answer from {}, but the LAN may be isolated from it", upstream.server));
    }
    None
}

/// Returns whether the container merely inherited a server that the host reaches through another LAN.
fn is_beyond_own_lan(container: &Container<'_>, upstream: &Upstream<'_>) -> bool {
    let Upstream { server, sender: Sender::Host, .. } = *upstream else { return false };
    let network = container.network;
    let is_promised = network.settings.dns
        || network.settings.driver.is_overlay()
        || container.endpoint.resolver.servers.contains(&server)
        || container.endpoint.addresses.iter().any(|own| own.contains(&server))
        || container.has_responded(TEST.name, server);
    if is_promised {
        return false;
    }

    let Some(Route::Via { link: index, .. }) = Sender::Host.route(server) else { return false };
    Sender::Host.links().iter().any(|link| link.index == index && link.name != network.parent)
}

/// Returns why the container may be meant to have no access to the resolver.
fn restriction(settings: &Settings, endpoint: &EndpointView, uplink: Option<&str>) -> Option<&'static str> {
    if endpoint.policy.as_ref().is_some_and(|policy| policy.egress) {
        return Some("no public answer, which its network policy may intend");
    }
    if settings.export_routes && endpoint.not_ready {
        return Some("no public answer, but the container's route is withdrawn until it is ready");
    }

    let is_direct = matches!(uplink, Some("veth" | "macvlan" | "ipvlan")) && settings.via.is_empty();
    if is_direct { None } else { Some("no public answer, but the container uses a VPN or has no default route") }
}

#[cfg(test)]
mod tests {
    use model::view::Health;
    use model::{EndpointId, HostId, NamespaceId, NetworkId, NetworkSpec, Timestamp};

    use super::*;

    fn ipvlan_l3(export_routes: &str) -> Settings {
        let options = [("parent", "eth0"), ("ipvlan_mode", "l3"), ("export_routes", export_routes)];
        let options = options.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
        let spec = NetworkSpec { name: "routed".into(), driver: "ipvlan".into(), options, ..NetworkSpec::default() };
        spec.resolve().unwrap().settings
    }

    fn endpoint(not_ready: bool) -> EndpointView {
        let view = serde_json::json!({
            "id": EndpointId::from_entropy([1; 32]), "name": "web", "not_ready": not_ready,
            "network_id": NetworkId::from_entropy([2; 32]), "network": "routed",
            "host": HostId::from_entropy([3; 32]), "path": "/run/netns/web", "namespace": NamespaceId::default(),
            "addresses": [], "gateways": [], "routes": [], "health": Health::Ready, "created": Timestamp(0),
        });
        serde_json::from_value(view).unwrap()
    }

    #[test]
    fn silence_on_ipvlan_l3_is_excused_only_while_the_route_is_withdrawn() {
        let uplink = Some("ipvlan");
        assert!(restriction(&ipvlan_l3("true"), &endpoint(true), uplink).unwrap().contains("withdrawn"));
        assert_eq!(restriction(&ipvlan_l3("true"), &endpoint(false), uplink), None);
        assert_eq!(restriction(&ipvlan_l3("false"), &endpoint(true), uplink), None);
    }
}
