//! Situations that are hard to stage, such as a VLAN trunk. Each changes the recording of a similar one.

use std::net::IpAddr;

use model::view::Finding;
use model::{Driver, FindingCode, MacAddr, Resolution, Subject};
use plan::routed::TableRoute;
use trunkline_explain::Cause;
use trunkline_explain::observation::{Class, Link, Space};
use trunkline_explain::query::{Action, Answer, DnsResponse, Query, WebResponse};
use trunkline_explain::runtime::{NetworkMode, RunState};

use crate::recording::Recording;

pub(crate) const ISOLATED_HOST: &str = "explain.faults.host_access_faults_are_named/isolated-h1-reached2";
const DOCKERS_MACVLAN: &str = "explain.advice.isolation.dockers_macvlan/isolated-host-films";
const SILENT_HOST: &str = "explain.contract.verdict_claims_only_what_was_verified/not_inspected-ov2-ov1";
const VACANT_ADDRESS: &str = "explain.contract.overlay_is_blamed_only_if_it_hides_a_machine/neighbor_unreachable-ov1";
const DOWN: &str = "explain.faults.address_and_route_faults_are_named/interface_down-lan1-lan2";
const WRONG_GATEWAY: &str = "explain.faults.address_and_route_faults_are_named/gateway_unreachable-lan1";
const KERNEL_DROP: &str = "explain.faults.overlay_faults_are_named/kernel_drop-ov1-ov2";
const BLOCKED_VXLAN: &str = "explain.faults.overlay_faults_are_named/tunnel_blocked-ov1-ov2-2";
const BLOCKED_WIREGUARD: &str = "explain.faults.encrypted_overlay_faults_are_named/tunnel_blocked-secure1-secure2";
const SMALL_MTU: &str = "explain.faults.switch_and_router_faults_are_named/mtu_exceeded-lan1-lan2";
const LOST_AT_ROUTER: &str = "explain.partial_service.gateway_that_answers_only_arp_is_no_pass/packet_lost-lan1";
const FAILED_START: &str =
    "explain.containers.runtime_explains_a_closed_port_or_a_missing_name/container_stopped-web-late";
const BAD_GATEWAY: &str = "mdns.explain.each_step_of_a_url_is_explained/http_error-http-films-local";
const NOT_ANNOUNCED: &str = "mdns.explain.each_step_of_a_url_is_explained/name_not_announced-http-films-local";
const REPLICAS: &str = "explain.containers.every_replica_is_probed_also_from_a_docker_bridge/not_listening-web-api";
const WILDCARD: &str =
    "explain.applications.success_is_qualified_by_what_the_probe_cannot_show/dns_search_domain-web-mistyped";

const ROUTER: [u8; 4] = [192, 168, 1, 1];
/// The indexes of the host's `eth0`, and of the trunk that a variation puts below it.
const ETH0: u32 = 2;
const TRUNK: u32 = 99;

/// The name of a snapshot, the cause that its report must have, and the situation.
type Variation = (&'static str, Cause, fn() -> Recording);

pub(crate) const ALL: &[Variation] = &[
    ("failed_host", Cause::HostFailed, failed_host),
    ("deleted_interface", Cause::InterfaceMissing, deleted_interface),
    ("full_conntrack_table", Cause::ConntrackFull, || {
        Recording::vary(KERNEL_DROP).states(|_, state| state.conntrack_full = true)
    }),
    ("bad_checksum", Cause::KernelDrop, || counted("TcpInCsumErrors")),
    ("container_has_moved", Cause::FdbWrong, || {
        Recording::vary(BLOCKED_VXLAN).endpoints(|endpoint| endpoint.locator = Some([192, 168, 1, 13].into()))
    }),
    ("both_behind_nat", Cause::TunnelBlocked, both_behind_nat),
    ("silent_static_peer", Cause::NeighborUnreachable, silent_static_peer),
    ("large_pings_ignored", Cause::MtuUnverified, large_pings_ignored),
    ("vlan_not_on_the_port", Cause::VlanBlocked, || in_vlan(&[], &[ROUTER])),
    ("vlan_with_another_router", Cause::GatewayUnreachable, || in_vlan(&[ROUTER], &[])),
    ("ipvlan_l3_without_a_route", Cause::NoRoute, || routed(None)),
    ("ipvlan_l3_unknown_to_the_router", Cause::PacketLost, || routed(Some(ROUTER.into()))),
    ("dockers_ipvlan", Cause::Isolated, || with_dockers_link(|link| link.kind = "ipvlan".into())),
    ("dockers_macvlan_in_vepa_mode", Cause::Isolated, || {
        with_dockers_link(|link| link.isolation = Some("vepa".into()))
    }),
    ("exited", Cause::ContainerStopped, || in_state(&RunState::Exited(1))),
    ("restarting", Cause::ContainerStopped, || in_state(&RunState::Restarting(2))),
    ("out_of_memory", Cause::ContainerStopped, || in_state(&RunState::OutOfMemory)),
    ("disconnected", Cause::ContainerDisconnected, || disconnected(&NetworkMode::Network("inner".into()))),
    ("stranded_sidecar", Cause::ContainerDisconnected, || disconnected(&NetworkMode::Shared)),
    ("device_has_the_name", Cause::NameConflict, || answered_by(&[[192, 168, 1, 50]])),
    ("dns_server_is_silent", Cause::DnsServerFailed, || answered_by(&[])),
    ("parent_is_down", Cause::InterfaceDown, parent_is_down),
    ("forbidden_page", Cause::HttpError, || responding(&WebResponse::Http { status: 403, location: None })),
    ("redirect_loop", Cause::HttpRedirect, || responding(&WebResponse::RedirectLoop)),
    ("hung_server", Cause::NoReply, || responding(&WebResponse::Silent)),
    ("dead_application_behind_a_proxy", Cause::HttpError, dead_application),
    ("search_domain_hides_a_container", Cause::DnsWrongAddress, hidden_by_search_domain),
    ("out_of_time", Cause::NotInspected, || Recording::vary(DOWN).answers(|_, answer| *answer = Answer::OutOfTime)),
    ("address_on_another_network", Cause::NotListening, address_on_another_network),
];

fn failed_host() -> Recording {
    let mut recording = Recording::vary(SILENT_HOST);
    let others = recording.inventory.hosts.iter().filter(|(id, ..)| *id != recording.inventory.this);
    recording.inventory.failed_hosts = others.map(|(id, ..)| id.clone()).collect();
    recording
}

/// Changes the interface that Docker's own macvlan driver has created.
fn with_dockers_link(change: fn(&mut Link)) -> Recording {
    Recording::vary(DOCKERS_MACVLAN).links(|_, link| {
        if link.kind == "macvlan" {
            change(link);
        }
    })
}

fn deleted_interface() -> Recording {
    Recording::vary(DOWN).states(|_, state| state.links.retain(|link| link.up))
}

/// Renames the kernel's counter that has increased.
fn counted(counter: &str) -> Recording {
    Recording::vary(KERNEL_DROP).states(|_, state| {
        state.drops = state.drops.values().take(1).map(|_| (counter.to_owned(), 1)).collect();
    })
}

fn both_behind_nat() -> Recording {
    let mut recording = Recording::vary(BLOCKED_WIREGUARD);
    let numbered = recording.inventory.hosts.iter().zip(1..);
    recording.inventory.nat = numbered.map(|((id, ..), last)| (id.clone(), [198, 51, 100, last].into())).collect();
    recording
}

fn silent_static_peer() -> Recording {
    let mut recording = Recording::vary(VACANT_ADDRESS);
    let Driver::Overlay { resolution, .. } = &mut recording.inventory.networks[0].settings.driver else { panic!() };
    *resolution = Resolution::Remote([192, 168, 1, 12].into());
    recording.states(|space, state| {
        if matches!(space, Space::Overlay(_)) {
            state.sightings.clear();
        }
    })
}

/// Only the first watch, which is that of the probe itself, sees any ping.
fn large_pings_ignored() -> Recording {
    let recording = Recording::vary(SMALL_MTU);
    let first = recording.calls.iter().find_map(|(call, _)| call.pointer("/2/Collect")?.as_u64()).unwrap();
    recording.answers(|query, answer| match answer {
        Answer::Echoes { answered, .. } => answered.clear(),
        Answer::States(states) if *query != Query::Collect(first) => {
            for (_, state) in states {
                state.sightings.retain(|seen| !matches!(seen.class, Class::Request | Class::Reply));
            }
        }
        _ => {}
    })
}

/// Turns the parent into VLAN 20 of a trunk, on which some devices answer `tagged` and some `untagged` requests.
fn in_vlan(tagged: &[[u8; 4]], untagged: &[[u8; 4]]) -> Recording {
    let recording = Recording::vary(WRONG_GATEWAY).answers(|_, answer| {
        if let Answer::Owners(owners) = answer {
            owners.clear();
        }
    });
    let recording = recording.states(|space, state| {
        let Some(parent) = state.links.iter_mut().find(|link| *space == Space::Host && link.index == ETH0) else {
            return;
        };
        let trunk = Link { index: TRUNK, addresses: Vec::new(), ..parent.clone() };
        let lower = Some((Space::Host, TRUNK));
        *parent = Link { name: "eth0.20".into(), kind: "vlan".into(), vlan: Some(20), lower, ..parent.clone() };
        state.links.push(trunk);
    });
    recording.on_host(solicit(ETH0), &owners(tagged)).on_host(solicit(TRUNK), &owners(untagged))
}

fn solicit(link: u32) -> Action {
    Action::Solicit { link, targets: Vec::new() }
}

fn owners(addresses: &[[u8; 4]]) -> Answer {
    Answer::Owners(addresses.iter().map(|address| (IpAddr::from(*address), MacAddr([2, 0, 0, 0, 0, 1]))).collect())
}

/// Turns the container's interface into one of ipvlan's L3 mode, on a host whose default route leads to `router`.
fn routed(router: Option<IpAddr>) -> Recording {
    let recording = Recording::vary(LOST_AT_ROUTER).links(|_, link| {
        if link.kind == "macvlan" {
            link.kind = "ipvlan".into();
            link.no_arp = true;
        }
    });
    let route = router.map(|via| TableRoute { destination: "0.0.0.0/0".parse().unwrap(), link: ETH0, via: Some(via) });
    recording
        .on_host(Action::RoutesTo([203, 0, 113, 10].into()), &Answer::Routes(route.into_iter().collect()))
        .on_host(solicit(ETH0), &owners(&[ROUTER]))
}

fn in_state(state: &RunState) -> Recording {
    Recording::vary(FAILED_START).containers(|container| container.state = state.clone())
}

fn disconnected(mode: &NetworkMode) -> Recording {
    in_state(&RunState::Running).containers(|container| {
        container.space = Some(Space::Unmanaged(container.runtime, container.name.clone()));
        container.addresses.clear();
        container.networks.clear();
        container.mode = mode.clone();
    })
}

/// Lets multicast DNS give other `addresses` for the name of a running container.
fn answered_by(addresses: &[[u8; 4]]) -> Recording {
    Recording::vary(BAD_GATEWAY).answers(|_, answer| {
        if let Answer::Addresses(found) = answer {
            *found = addresses.iter().copied().map(IpAddr::from).collect();
        }
    })
}

fn parent_is_down() -> Recording {
    let mut recording = Recording::vary(NOT_ANNOUNCED);
    let network = &mut recording.inventory.networks[0];
    network.settings.mdns = true;
    let message = format!("the interface is down; hint: run `ip link set {} up`", network.parent);
    let finding = Finding::new(FindingCode::ParentDown, Subject::Parent, &network.parent, message);
    recording.with_findings(&[finding])
}

fn responding(response: &WebResponse) -> Recording {
    Recording::vary(BAD_GATEWAY).answers(|_, answer| {
        if let Answer::Web(old) = answer {
            *old = response.clone();
        }
    })
}

/// Lets the proxy answer its own address with a page, as Caddy does for every name that is not a site.
fn dead_application() -> Recording {
    Recording::vary(BAD_GATEWAY).answers(|query, answer| {
        if matches!(query, Query::In(_, Action::Browse { host, .. }) if !host.contains(".local")) {
            *answer = Answer::Web(WebResponse::Http { status: 200, location: None });
        }
    })
}

/// Changes the records, so that the name leads to an address that only the container's runtime knows.
fn address_on_another_network() -> Recording {
    let recording = Recording::vary(REPLICAS).endpoints(|endpoint| {
        if endpoint.name == "api2" {
            endpoint.addresses = vec!["10.199.0.4/24".parse().unwrap()];
        }
    });
    recording.answers(|_, answer| {
        if let Answer::Dns(DnsResponse::Addresses(found)) = answer {
            found.truncate(1);
        }
    })
}

/// Gives a container the name of a machine in the search domain, which has no wildcard record.
fn hidden_by_search_domain() -> Recording {
    let recording = Recording::vary(WILDCARD).endpoints(|endpoint| {
        endpoint.name_servers = vec![[169, 254, 53, 53].into()];
        if endpoint.name == "db" {
            endpoint.aliases.push("mistyped".into());
        }
    });
    recording.answers(|query, answer| {
        if matches!(query, Query::In(_, Action::Dns { name, .. }) if name.starts_with('x')) {
            *answer = Answer::Dns(DnsResponse::NoSuchName);
        }
    })
}
