//! Tests of merging the services of a cluster.

use super::*;

/// Describes the endpoint number `id`, which has the name `NAME.local` and a URL.
fn service(id: u8, name: &str) -> Service {
    Service {
        endpoint: Some(EndpointId::from_entropy([id; 32])),
        lan_name: Some(format!("{name}.local")),
        url: Some(format!("http://{name}.local")),
        address: Some([10, 0, 0, id].into()),
        ..Service::detached(name.into(), ServiceState::Running)
    }
}

fn web_server(id: u8, name: &str, host: u8) -> Endpoint {
    Endpoint {
        addresses: vec![format!("10.0.0.{id}/24").parse().unwrap()],
        published: vec!["8080:80".parse().unwrap()],
        ..endpoint(id, name, host)
    }
}

/// Returns the report of `host`, which has one service.
fn serving(id: u8, name: &str, host: u8) -> Report {
    Report { services: vec![service(id, name)], ..report(network("eth0", 2), vec![web_server(id, name, host)]) }
}

fn rows(topology: &Topology) -> Vec<String> {
    let mut rows = Vec::new();
    for service in &topology.services {
        let host = topology.hosts.iter().find(|host| Some(&host.id) == service.host.as_ref()).unwrap();
        let url = service.url.as_deref().unwrap_or("-");
        rows.push(format!("{} {url} {:?} {}", service.title(), service.state, host.name));
    }
    rows
}

/// Assembles a cluster in which h0 serves `wiki`, and only the store knows the containers of h1.
fn without_report(reply: Reply<'_>, status: HostState, redacted: bool) -> Topology {
    let overlay = Network { id: NetworkId::from_entropy([2; 32]), driver: DriverKind::Overlay, ..network("eth0", 1) };
    let db = Endpoint { network: overlay.id.clone(), ..web_server(3, "db", 1) };
    let stored = Inventory { networks: vec![overlay], endpoints: vec![web_server(2, "films", 1), db] };
    Topology::assemble(&Sources {
        clustered: true,
        redacted,
        store_name: "etcd".into(),
        store_state: StoreState::Reachable { since: Timestamp(0) },
        hosts: vec![(&host(0), Reply::Report(&serving(1, "wiki", 0))), (&HostView { status, ..host(1) }, reply)],
        stored: &stored,
    })
}

#[test]
fn services_of_all_hosts_are_sorted_by_name() {
    let topology = of_reports(&[serving(1, "wiki", 0), serving(2, "films", 1)]);
    assert_eq!(rows(&topology), ["films http://films.local Running h1", "wiki http://wiki.local Running h0"]);
}

#[test]
fn problem_marks_only_the_namesake_on_its_own_host() {
    let broken = Report { findings: vec![finding(Subject::Endpoint, "web")], ..serving(2, "web", 1) };
    let topology = of_reports(&[serving(1, "web", 0), broken]);
    assert_eq!(rows(&topology), ["web http://web.local Running h0", "web http://web.local Problem h1"]);
}

#[test]
fn services_of_a_silent_host_are_unknown_unless_it_was_shut_down() {
    let silent = without_report(Reply::Failed("timed out"), HostState::Alive, false);
    assert_eq!(rows(&silent), ["films http://10.0.0.2:8080 Unknown h1", "wiki http://wiki.local Running h0"]);
    let shut_down = without_report(Reply::NotQueried, HostState::Stopped, false);
    assert_eq!(rows(&shut_down)[0], "films http://10.0.0.2:8080 Stopped h1");
}

#[test]
fn redacted_topology_has_only_the_serving_hosts_services() {
    let topology = without_report(Reply::NotQueried, HostState::Alive, true);
    assert_eq!(rows(&topology), ["wiki http://wiki.local Running h0"]);
}

#[test]
fn endpoints_do_not_stand_in_for_services_that_their_host_omits() {
    let other = report(network("eth0", 2), vec![web_server(2, "media-films-1", 1)]);
    assert_eq!(rows(&of_reports(&[serving(1, "wiki", 0), other])), ["wiki http://wiki.local Running h0"]);
}

#[test]
fn host_cannot_claim_the_service_of_another() {
    let claim = Service { host: Some(host_id(0)), ..service(1, "copy") };
    let topology = of_reports(&[serving(1, "wiki", 0), Report { services: vec![claim], ..serving(2, "tv", 1) }]);
    assert_eq!((&topology.services[0].host, &topology.services[0].endpoint), (&Some(host_id(1)), &None));
}

#[test]
fn url_from_another_host_must_lead_to_its_service() {
    for (name, url, is_kept) in [
        ("tv.local", "https://tv.local:8443", true),
        ("tv.local", "http://10.0.0.2", true),
        ("tv.local", "http://10.0.0.9", false),
        ("tv.local", "http://tv.local.example.com", false),
        ("tv.local", "http://tv.local:80@example.com", false),
        ("tv.local", "javascript:alert(1)", false),
        ("example.com", "http://example.com", false),
    ] {
        let reported = Service { lan_name: Some(name.into()), url: Some(url.into()), ..service(2, "tv") };
        let other = Report { services: vec![reported], ..serving(2, "tv", 1) };
        assert_eq!(of_reports(&[Report::default(), other]).services[0].url.is_some(), is_kept, "{url}");
    }
}
