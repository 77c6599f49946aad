//! The open and the closed ports of a macvlan or ipvlan container.

use model::PortProtocol::{Tcp, Udp};
use model::web::{Scheme, WebPort};
use model::{Endpoint, ExposedTarget, Forward, Owner, Runtime};
use trunkline_plan::nft::{self, Table};
use trunkline_plan::ports::{self, Exposure, Surroundings};
use trunkline_plan::{LinkTag, ObservedKind, ObservedLink, Route};

use crate::{assert_has, container, has, lan, network, parse, records};

const TAG: LinkTag = LinkTag(7);

fn publishing(mappings: &str) -> Endpoint {
    Endpoint { published: mappings.split_whitespace().map(parse).collect(), ..container() }
}

fn table(exposure: &Exposure) -> Table {
    nft::ports::table(TAG, exposure, &Surroundings::default())
}

fn link(tag: LinkTag, address: &str) -> ObservedLink {
    let mut link = records::observed(&trunkline_plan::endpoint(&lan(), &container()), ObservedKind::Veth);
    link.info.group = tag.0;
    link.addresses = vec![parse(address)];
    link
}

#[test]
fn mapping_for_an_address_of_the_host_is_not_published_on_the_container() {
    let endpoint = publishing("80:8080 10.0.0.5:81:8081 10.0.0.2:82:8082 127.0.0.1:83:8083 [::1]:84:8084/udp");
    let exposure = Exposure::of(&lan(), &endpoint);
    assert_eq!(exposure.published, ["80:8080", "81:8081"].map(parse));
    assert_eq!(exposure.private, [(Tcp, 8083..=8083), (Udp, 8084..=8084)]);
}

#[test]
fn overlay_internal_and_l3s_networks_neither_publish_nor_close_ports() {
    let mut internal = lan();
    internal.settings.internal = true;
    let mut endpoint = publishing("127.0.0.1:5432:5432");
    endpoint.options.web_port = Some(8080);

    for mut network in [internal, network("overlay", &[]), network("ipvlan", &[("ipvlan_mode", "l3s")])] {
        network.settings.accept_ra = true;
        assert!(!table(&Exposure::of(&network, &endpoint)).is_needed);
        assert_eq!(ports::web_port(&network, &endpoint), None);
    }
}

#[test]
fn private_port_is_open_only_to_the_project() {
    let mut exposure = Exposure::of(&lan(), &publishing("127.0.0.1:15432:5432"));
    exposure.project = ["10.0.0.6", "fd00::6"].map(parse).into();
    let table = table(&exposure);

    assert!(table.is_needed);
    assert_has(&table, "tcp dport 5432 goto private_port");
    assert_has(&table, "trunkline-ports-00000007 project4 { 10.0.0.6 }");
    assert_has(&table, "project6 { fd00:0:0:0:0:0:0:6 }");
    assert!(!has(&table, "goto from_internet"));
    assert_has(&table, "counter reject");
    assert!(table.fallback.unwrap().as_str().contains("counter drop comment \"the port is published only"));
}

#[test]
fn internet_reaches_only_published_ports_if_the_router_assigns_addresses() {
    let exposure = Exposure::of(&network("macvlan", &[("accept_ra", "true")]), &publishing("80:8080"));
    let table = nft::ports::table(TAG, &exposure, &Surroundings::of(TAG, &[link(TAG, "2001:db8::5/64")]));

    assert_has(&table, "!= @prefixes goto from_internet");
    assert_has(&table, "prefixes { 2001:db8:0:0:0:0:0:0 }");
    assert_has(&table, "ip6 saddr { fd00::/64 } accept");
    assert_has(&table, "ipv6-icmp accept meta l4proto tcp ct original proto-dst 80 accept counter drop");
}

#[test]
fn internet_reaches_only_the_mappings_for_ipv6_that_take_effect() {
    let network = network("macvlan", &[("accept_ra", "true")]);
    for (web_port, mappings, expected) in [
        (Some(8096), "", ""),
        (Some(8096), "80:8096", "80:8096"),
        (Some(8096), "0.0.0.0:80:8096", ""),
        (Some(8096), "79-81:79-81", "79:79 81:81"),
        (None, "0.0.0.0:53:53/udp 10.0.0.5:81:81 10.0.0.2:82:82 [::1]:83:83", ""),
        (None, "0.0.0.0:80:81 [::]:80:81", "80:81"),
        (None, "0.0.0.0:80:81 [::]:80:82", ""),
    ] {
        let mut endpoint = publishing(mappings);
        endpoint.options.web_port = web_port;
        let expected = publishing(expected).published;
        assert_eq!(ports::open_to_internet(&network, &endpoint), Some(expected), "{web_port:?} {mappings}");
    }
}

#[test]
fn short_prefixes_and_those_of_other_interfaces_are_not_the_lan() {
    let mut own = link(TAG, "2001:db8:1::5/128");
    own.advertised.addresses = vec![parse("2001:db8:2::5/64")];
    own.advertised.routes = ["2001:db8:3::/64", "2001:db8:4::/63", "::/0"].map(|to| Route::new(parse(to), None)).into();
    let prefixes = Surroundings::of(TAG, &[own, link(LinkTag(9), "2001:db8:9::5/64")]).prefixes;
    assert_eq!(prefixes, ["2001:db8:1::/64", "2001:db8:2::/64", "2001:db8:3::/64"].map(parse).into());
}

#[test]
fn docker_and_podman_containers_need_net_admin_to_route() {
    for (runtime, net_admin, is_blocked) in [
        (Some(Runtime::Docker), false, true),
        (Some(Runtime::Podman), false, true),
        (Some(Runtime::Docker), true, false),
        (Some(Runtime::Cni), false, false),
        (None, false, false),
    ] {
        let mut endpoint = publishing("80:8080");
        endpoint.owner = runtime.map(|runtime| Owner { runtime, container: "web".into(), ifname: "eth0".into() });
        endpoint.container.net_admin = net_admin;
        let table = table(&Exposure::of(&lan(), &endpoint));
        assert_eq!(has(&table, "goto between_networks"), is_blocked, "{runtime:?}, NET_ADMIN: {net_admin}");
    }
}

#[test]
fn routing_is_blocked_once_a_second_interface_leads_out_of_the_sandbox() {
    let exposure = Exposure { blocks_routing: true, ..Exposure::default() };
    for leads_out in [false, true] {
        let mut other = link(LinkTag(0), "172.17.0.2/16");
        other.info.lower_elsewhere = leads_out;
        let surroundings = Surroundings::of(TAG, &[link(TAG, "10.0.0.5/24"), other]);
        assert_eq!(nft::ports::table(TAG, &exposure, &surroundings).is_needed, leads_out);
    }
}

#[test]
fn gateway_is_the_container_that_via_or_routers_names() {
    for (via, routers, expected) in
        [("10.0.0.5", "10.0.0.8/30", true), ("10.0.0.9", "10.0.0.4/30", true), ("10.0.0.9", "10.0.0.8/30", false)]
    {
        let mut settings = lan().settings;
        settings.via = vec![parse(via)];
        settings.routers = vec![parse(routers)];
        assert_eq!(ports::is_gateway(&settings, &container()), expected, "via {via}, routers {routers}");
    }
}

#[test]
fn url_leads_to_the_port_that_is_published_as_80_or_443() {
    for (mappings, expected) in [
        ("443:8443 80:8080", Some(WebPort { port: 8080, scheme: Scheme::Http })),
        ("443:8443 80:8080/udp", Some(WebPort { port: 8443, scheme: Scheme::Https })),
        ("81:80 127.0.0.1:80:8080", None),
    ] {
        assert_eq!(ports::web_port(&lan(), &publishing(mappings)), expected, "{mappings}");
    }
}

#[test]
fn chosen_web_port_takes_precedence() {
    let mut endpoint = publishing("80:8080 443:3000");
    endpoint.options.web_port = Some(3000);
    endpoint.options.web_scheme = Some(Scheme::Https);
    assert_eq!(ports::on_own_addresses(&lan(), &endpoint), ["443:3000", "80:8080"].map(parse));
    assert_eq!(ports::web_port(&lan(), &endpoint), Some(WebPort { port: 3000, scheme: Scheme::Https }));
}

#[test]
fn exposed_address_publishes_only_its_forwards() {
    let forward = Forward { protocol: Tcp, port: 80, count: 1, host_address: None, host_port: 81, service_port: 82 };
    let exposed = ExposedTarget { service: "web".into(), runtime: None, forwards: vec![forward] };
    let endpoint = Endpoint { exposed: Some(exposed), ..publishing("22:22") };
    assert_eq!(ports::on_own_addresses(&lan(), &endpoint), [parse("80:82")]);
}

#[test]
fn translated_udp_port_replies_from_the_address_that_was_asked() {
    for (mapping, expected) in [("53:5353/udp", true), ("53:5353", false)] {
        assert_eq!(has(&table(&Exposure::of(&lan(), &publishing(mapping))), "goto correct_source"), expected);
    }
}
