//! Tests `network update` on a standalone host and in a cluster.

use kernel::fake::FakeKernel;
use kernel::{Kernel, Netns, SandboxPath};
use model::option::{self, DriverOption, Update, Values};
use model::request::EndpointSpec;
use model::update::NetworkUpdate;
use model::{ErrorCode, FindingCode, NetworkSpec};
use plan::ObservedLink;
use store::Txn;
use testkit::until;
use trunkline_engine::{DOCKER_IPAM_LABEL, Engine, Error, PoolRequest, RuntimeNetwork};

use crate::assert_error;
use crate::fixture::audit::audit;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::faults::{Component, Fault, arm, count, disarm};
use crate::fixture::{TestEngine, path, spec};

/// Parses space-separated `FLAG:VALUE` items, named after the flags of `trunkline network update`.
pub(crate) fn changes(items: &str) -> NetworkUpdate {
    let mut update = NetworkUpdate::default();
    for (flag, value) in items.split(' ').map(|item| item.split_once(':').unwrap()) {
        let pair = value.split_once('=').map(|(key, value)| (key.to_owned(), value.to_owned()));
        match flag {
            "gateway" => update.gateways.push(value.into()),
            "range" => update.ip_ranges.push(value.into()),
            "aux" => update.aux_addresses.extend(pair),
            "aux-rm" => update.remove_aux_addresses.push(value.into()),
            "label" => update.labels.extend(pair),
            "label-rm" => update.remove_labels.push(value.into()),
            "opt" => update.options.extend(pair),
            "opt-rm" => update.remove_options.push(value.into()),
            _ => panic!("unknown flag {flag}"),
        }
    }
    update
}

/// Updates the network `n` and returns the changes.
pub(crate) fn update(engine: &Engine, items: &str) -> Result<Vec<String>, Error> {
    Ok(engine.update_network("n", &changes(items), false)?.changes.iter().map(ToString::to_string).collect())
}

fn definition(driver: &str, options: &[(&str, &str)]) -> NetworkSpec {
    let parent: &[_] = if driver == "overlay" { &[] } else { &[("parent", "eth0")] };
    NetworkSpec {
        gateways: vec!["10.1.0.1".into()],
        ip_ranges: vec!["10.1.0.10-10.1.0.11".into()],
        ..spec(driver, "n", &["10.1.0.0/24"], &[parent, options].concat())
    }
}

/// Creates the network `n` and attaches the sandbox `c1`, which gets 10.1.0.10.
fn running(fixture: TestEngine, driver: &str, options: &[(&str, &str)]) -> TestEngine {
    fixture.create(&definition(driver, options)).unwrap();
    attach(&fixture, "c1").unwrap();
    fixture
}

fn attach(fixture: &TestEngine, sandbox: &str) -> Result<String, Error> {
    fixture.sandbox(sandbox);
    Ok(fixture.connect("n", sandbox, EndpointSpec::default())?.addresses[0].addr().to_string())
}

fn link(kernel: &FakeKernel, sandbox: &str) -> ObservedLink {
    let at = SandboxPath { path: path(sandbox), id: kernel.namespace(&path(sandbox)).unwrap() };
    kernel.observe(&Netns::Sandbox(at), None).unwrap().into_iter().find(|link| link.info.name == "eth0").unwrap()
}

/// Describes the address, MTU and next hops of a sandbox's first interface.
pub(crate) fn state(kernel: &FakeKernel, sandbox: &str) -> String {
    let link = link(kernel, sandbox);
    let hops: Vec<String> = link.routes.iter().filter_map(|route| Some(format!(" via {}", route.via?))).collect();
    format!("{} mtu {}{}", link.addresses[0].addr(), link.info.mtu, hops.concat())
}

fn has_host_access(links: Vec<String>) -> bool {
    links.iter().any(|name| name.starts_with("tl-") && !name.starts_with("tl-gw"))
}

#[test]
fn running_endpoints_follow_gateway_and_mtu() {
    for (driver, fixture) in [("macvlan", TestEngine::new()), ("ipvlan", TestEngine::shared())] {
        let mut fixture = running(fixture, driver, &[]);
        let request = "gateway:10.1.0.254 opt:mtu=1400 label:tier=web";
        let planned = fixture.engine.update_network("n", &changes(request), true).unwrap().changes;
        assert_eq!(state(fixture.kernel(), "c1"), "10.1.0.10 mtu 1500 via 10.1.0.1");
        let applied = update(&fixture.engine, request).unwrap();
        assert_eq!(applied, planned.iter().map(ToString::to_string).collect::<Vec<_>>());
        let gateway = "gateway of 10.1.0.0/24: 10.1.0.1 -> 10.1.0.254";
        assert_eq!(applied, [gateway, "label tier: (unset) -> web", "option mtu: (unset) -> 1400"]);
        assert_eq!(state(fixture.kernel(), "c1"), "10.1.0.10 mtu 1400 via 10.1.0.254");
        assert_eq!(update(&fixture.engine, request).unwrap(), [""; 0]);
        assert_eq!(fixture.engine.event_counts()[&("network", "update")], 1);

        fixture.reopen();
        attach(&fixture, "c2").unwrap();
        assert_eq!(state(fixture.kernel(), "c2"), "10.1.0.11 mtu 1400 via 10.1.0.254");
        update(&fixture.engine, "opt-rm:com.docker.network.driver.mtu gateway:10.9.9.9 opt:onlink=true").unwrap();
        assert_eq!(state(fixture.kernel(), "c1"), "10.1.0.10 mtu 1500 via 10.9.9.9");
        assert_eq!(fixture.findings(), [""; 0]);
    }
}

#[test]
fn changes_made_inside_a_container_survive_other_updates() {
    let fixture = running(TestEngine::new(), "macvlan", &[]);
    let observed = link(fixture.kernel(), "c1");
    let at = Netns::Sandbox(SandboxPath { path: path("c1"), id: fixture.kernel().namespace(&path("c1")).unwrap() });
    let ops = [plan::Op::SetMtu(1300), plan::Op::DelRoute(observed.routes[0].clone())];
    fixture.kernel().apply(&at, plan::LinkTag(observed.info.group), &ops).unwrap();
    update(&fixture.engine, "gateway:10.1.0.254").unwrap();
    assert_eq!(state(fixture.kernel(), "c1"), "10.1.0.10 mtu 1300");
}

#[test]
fn allocation_follows_ranges_and_reserved_addresses() {
    let fixture = running(TestEngine::new(), "macvlan", &[]);
    update(&fixture.engine, "aux:nas=10.1.0.11").unwrap();
    assert_eq!(attach(&fixture, "c2").unwrap_err().code(), ErrorCode::PoolExhausted);
    update(&fixture.engine, "range:10.1.0.10-10.1.0.12").unwrap();
    assert_eq!(attach(&fixture, "c3").unwrap(), "10.1.0.12");
    update(&fixture.engine, "aux-rm:nas").unwrap();
    assert_eq!(attach(&fixture, "c4").unwrap(), "10.1.0.11");
    update(&fixture.engine, "range:10.1.0.10-10.1.0.12 range:10.1.0.64/26").unwrap();
    assert_eq!(attach(&fixture, "c6").unwrap(), "10.1.0.64");
    update(&fixture.engine, "range:10.1.0.0/24").unwrap();
    assert_eq!(attach(&fixture, "c5").unwrap(), "10.1.0.2");
    for sandbox in &["c1", "c3", "c4", "c5", "c6"] {
        drop(fixture.disconnect("n", sandbox).unwrap());
    }
    fixture.engine.remove_network("n").unwrap();
    fixture.create(&definition("macvlan", &[])).unwrap();
}

/// Returns a driver that has `option`, the other options that it needs, and a value that differs from its default.
fn example(option: &DriverOption) -> (&'static str, &'static [(&'static str, &'static str)], String) {
    let needs: &[_] = match option.key {
        "dhcp_timeout" | "dhcp_servers" | "dhcp_routes" | "vendor_class" => &[("dhcp", "true")],
        "export_routes" => &[("ipvlan_mode", "l3")],
        "vlan_protocol" | "link" => &[("vlan", "5")],
        "group" => &[("parent", "eth0"), ("group", "239.1.1.2"), ("vxlanid_list", "7")],
        "remote" => &[("remote", "192.0.2.8"), ("vxlanid_list", "7")],
        _ => &[],
    };
    let value = match (option.key, option.values) {
        ("mtu", _) => "1400".to_owned(),
        ("advertise_addr_nmsgs", _) => "0".to_owned(),
        ("parent" | "link", _) => "eth1".to_owned(),
        ("ingress_rate" | "egress_rate", _) => "1mbit".to_owned(),
        ("dhcp_servers" | "floating_ips" | "routers" | "via", _) => "10.1.0.200".to_owned(),
        ("remote", _) => "192.0.2.7".to_owned(),
        ("group", _) => "239.1.1.1".to_owned(),
        (_, Values::Text(_)) => "7".to_owned(),
        (_, Values::Choice(words)) => words[1].to_owned(),
        (_, Values::Boolean) => (option.default != Some("true")).to_string(),
        (_, Values::Number(_, highest)) => highest.min(4790).to_string(),
    };
    (option.drivers[0], needs, value)
}

#[test]
fn every_option_can_be_updated_exactly_when_its_help_says() {
    for option in option::TABLE {
        let (driver, needs, value) = example(option);
        let request = format!("opt:{}={value}", option.key);
        let fixture = TestEngine::new();
        // DHCP allows neither a range nor a gateway.
        let network = NetworkSpec { ip_ranges: Vec::new(), gateways: Vec::new(), ..definition(driver, needs) };
        fixture.create(&network).unwrap();
        attach_statically(&fixture);

        let while_connected = update(&fixture.engine, &request).is_ok();
        fixture.disconnect("n", "c1").unwrap();
        let when = match update(&fixture.engine, &request) {
            Ok(_) if while_connected => Update::Live,
            Ok(_) => Update::Offline,
            Err(error) => {
                assert!(error.to_string().contains(option.key), "{request}: {error}");
                Update::Fixed
            }
        };
        assert_eq!(when, option.update, "{request}");
    }
}

#[test]
fn fixed_option_is_named_even_if_it_also_conflicts_with_other_settings() {
    // The network has a range and a gateway, which DHCP does not allow.
    let fixture = running(TestEngine::new(), "macvlan", &[]);
    let error = update(&fixture.engine, "opt:dhcp=true").unwrap_err().to_string();
    assert!(error.contains("cannot change the dhcp option"), "{error}");
}

/// Attaches the sandbox `c1` without a DHCP server's help.
fn attach_statically(fixture: &TestEngine) {
    fixture.sandbox("c1");
    fixture.connect("n", "c1", EndpointSpec { ip: Some("10.1.0.10".into()), ..EndpointSpec::default() }).unwrap();
}

#[test]
fn rejected_updates_change_nothing() {
    use ErrorCode::*;
    let fixture = running(TestEngine::new(), "macvlan", &[("dns", "true")]);
    let before = (fixture.engine.network("n").unwrap(), fixture.keys());
    for (request, code, detail) in [
        ("range:10.1.0.64/26", UpdateRejected, "10.1.0.10"),
        ("gateway:10.1.0.10", UpdateRejected, "10.1.0.10"),
        ("aux:nas=10.1.0.10", UpdateRejected, "10.1.0.10"),
        ("opt:dns=false", UpdateRejected, "DNS server"),
        ("opt:accept_ra=true", UpdateRejected, "accept_ra"),
        ("range:10.2.0.0/26", InvalidSubnet, "10.2.0.0/26"),
        ("gateway:10.2.0.1", InvalidSubnet, "onlink"),
        ("gateway:10.1.0.255", AddressInUse, "broadcast"),
        ("opt:mtu=9000", InvalidOption, "eth0"),
        ("opt:mtu=1", InvalidOption, "mtu"),
        ("opt:parent=eth1", InvalidOption, "parent"),
        ("opt-rm:parent", InvalidOption, "parent"),
        ("opt:vlan=5", InvalidOption, "vlan"),
        ("opt:mut=1400", UnknownOption, "mtu"),
        ("opt-rm:mut", UnknownOption, "mtu"),
        ("label:docker.network=x", InvalidOption, "reserved"),
        ("opt:host_access=true aux:nas=10.1.0.11", PoolExhausted, "network n"),
    ] {
        for dry_run in [true, false] {
            let error = fixture.engine.update_network("n", &changes(&format!("label:a=b {request}")), dry_run);
            assert_error(&error.unwrap_err(), code, &[detail]);
        }
        assert_eq!((fixture.engine.network("n").unwrap(), fixture.keys()), before, "{request}");
    }
    fixture.disconnect("n", "c1").unwrap();
    update(&fixture.engine, "range:10.1.0.64/26 gateway:10.1.0.10 opt:dns=false opt:accept_ra=true").unwrap();
    assert_error(&update(&fixture.engine, "opt:macvlan_mode=vepa").unwrap_err(), InvalidOption, &["mode"]);
}

#[test]
fn dns_and_host_access_can_be_enabled_and_disabled() {
    for fixture in [TestEngine::new(), TestEngine::shared()] {
        let fixture = running(fixture, "macvlan", &[]);
        let features = || {
            let routes = link(fixture.kernel(), "c1").routes.len();
            (routes, fixture.engine.dns_listeners().len(), has_host_access(fixture.host_links()))
        };
        let keys = fixture.keys();
        update(&fixture.engine, "opt:dns=true opt:host_access=true").unwrap();
        assert_eq!(features(), (4, 2, true));
        assert_eq!(fixture.engine.network("n").unwrap().host_addresses[0].to_string(), "10.1.0.11");
        update(&fixture.engine, "opt:dns=false opt-rm:host_access").unwrap();
        assert_eq!((features(), fixture.keys()), ((3, 0, false), keys));
        until("the host's address is released", || attach(&fixture, "c2").is_ok());
    }
}

#[test]
fn overlay_follows_gateway_and_mtu() {
    let fixture = running(TestEngine::shared(), "overlay", &[("dns", "false")]);
    update(&fixture.engine, "gateway:10.1.0.254 opt:mtu=1300").unwrap();
    let path = fixture.engine.network("n").unwrap().netns.unwrap();
    let overlay = Netns::Overlay(SandboxPath { id: fixture.kernel().namespace(&path).unwrap(), path });
    let mut links = fixture.kernel().observe(&overlay, None).unwrap();
    links.retain(|link| link.info.name != "lo");
    assert_eq!(links.iter().map(|link| link.info.mtu).collect::<Vec<_>>(), [1300; 3]);
    let bridge = links.iter().find(|link| link.info.name == "br0").unwrap();
    assert_eq!(bridge.addresses, ["10.1.0.254/24".parse().unwrap()]);
    assert_eq!(bridge.info.mac, "02:42:0a:01:00:fe".parse().ok());
    assert_eq!((state(fixture.kernel(), "c1"), fixture.findings()), ("10.1.0.10 mtu 1300".into(), vec![]));
    assert_error(&update(&fixture.engine, "opt:mtu=1451").unwrap_err(), ErrorCode::UpdateRejected, &["underlay"]);
}

/// Fails, or crashes at, every step of an update. The network and its interfaces must end up with the same version.
fn assert_update_is_atomic(is_shared: bool, enables: bool) {
    let versions = ["10.1.0.99 mtu 1500 via 10.1.0.1", "10.1.0.99 mtu 1400 via 10.1.0.254"];
    let [before, after] = if enables { ["false", "true"] } else { ["true", "false"] };
    let request = format!("gateway:10.1.0.254 opt:mtu=1400 opt:host_access={after}");
    let start = || {
        let fixture = if is_shared { TestEngine::shared() } else { TestEngine::new() };
        let mut spec = definition("macvlan", &[("host_access", before), ("probe", "false")]);
        spec.ip_ranges = vec!["10.1.0.10-10.1.0.20".into()];
        fixture.create(&spec).unwrap();
        let fixed = EndpointSpec { ip: Some("10.1.0.99".into()), ..EndpointSpec::default() };
        fixture.sandbox("c1");
        fixture.connect("n", "c1", fixed).unwrap();
        fixture
    };
    let sample = start();
    let earlier = Component::ALL.map(|part| count(&sample, part));
    update(&sample.engine, &request).unwrap();
    for (part, earlier) in Component::ALL.into_iter().zip(earlier) {
        let steps = 1..=count(&sample, part) - earlier;
        for (step, fault) in steps.flat_map(|step| Fault::ALL.map(|fault| (step, fault))) {
            let mut fixture = start();
            arm(&fixture, part, fault, step);
            let result = update(&fixture.engine, &request);
            disarm(&fixture);
            fixture.reopen();
            let case = format!("shared {is_shared}, {request}, {part:?} step {step} {fault:?}: {result:?}");
            let settings = fixture.engine.network("n").unwrap().settings;
            let is_updated = settings.mtu.is_some();
            assert!(is_updated || result.is_err(), "{case}");
            assert_eq!(state(fixture.kernel(), "c1"), versions[usize::from(is_updated)], "{case}");
            assert_eq!(has_host_access(fixture.host_links()), is_updated == enables, "{case}");
            assert_eq!(fixture.findings(), [""; 0], "{case}");
            assert_eq!(fixture.process.claims().len(), 1 + usize::from(settings.host_access), "{case}");
        }
    }
}

#[test]
fn interrupted_update_enables_host_access_atomically_with_local_store() {
    assert_update_is_atomic(false, true);
}

#[test]
fn interrupted_update_disables_host_access_atomically_with_local_store() {
    assert_update_is_atomic(false, false);
}

#[test]
fn interrupted_update_enables_host_access_atomically_with_shared_store() {
    assert_update_is_atomic(true, true);
}

#[test]
fn interrupted_update_disables_host_access_atomically_with_shared_store() {
    assert_update_is_atomic(true, false);
}

#[test]
fn docker_pool_outlives_a_range_update() {
    let fixture = TestEngine::new();
    let subnet = Some("10.1.0.0/24".into());
    let range = Some("10.1.0.16/28".into());
    let pool =
        fixture.engine.runtimes().request_pool(&PoolRequest { subnet, range, ..PoolRequest::default() }).unwrap().id;
    let spec = NetworkSpec { ip_ranges: Vec::new(), ..definition("macvlan", &[]) };
    let mut request = RuntimeNetwork { id: "d".repeat(64), spec, ..RuntimeNetwork::default() };
    fixture.engine.runtimes().bind_network(&request).unwrap();
    for (range, first) in [("range:10.1.0.64/26", "10.1.0.64/24"), ("range:10.1.0.128/26", "10.1.0.128/24")] {
        update(&fixture.engine, range).unwrap();
        assert_eq!(fixture.engine.runtimes().request_address(&pool, None, false).unwrap().to_string(), first);
    }
    fixture.engine.runtimes().unbind_network(&request.id).unwrap();

    request.spec.labels.insert(DOCKER_IPAM_LABEL.into(), "default".into());
    fixture.engine.runtimes().bind_network(&request).unwrap();
    for request in ["range:10.1.0.64/26", "gateway:10.1.0.254", "aux:nas=10.1.0.5"] {
        assert_error(&update(&fixture.engine, request).unwrap_err(), ErrorCode::UpdateRejected, &["--ipam-driver"]);
    }
    let floating = update(&fixture.engine, "opt:floating_ips=10.1.0.5");
    assert_error(&floating.unwrap_err(), ErrorCode::UpdateRejected, &["--ipam-driver"]);
    update(&fixture.engine, "opt:mtu=1400").unwrap();
}

/// Creates a cluster in which each host has the sandbox `c` on the network `n`.
fn cluster(hosts: u8) -> Cluster {
    let cluster = Cluster::new(hosts);
    let spec = NetworkSpec { ip_ranges: vec!["10.1.0.10-10.1.0.99".into()], ..definition("macvlan", &[]) };
    cluster.hosts[0].engine().create_network(&spec).unwrap();
    cluster.await_network("n");
    for host in &cluster.hosts {
        drop(host.attach("n", "c").unwrap());
    }
    cluster
}

fn await_state(host: &TestHost, sandbox: &str, suffix: &str) {
    until("the endpoint follows the update", || state(&host.kernel, sandbox).ends_with(suffix));
}

#[test]
fn hosts_follow_updates_that_they_missed() {
    let cluster = cluster(4);
    let [a, online, stopped, isolated] = &cluster.hosts[..] else { unreachable!() };
    stopped.stop();
    isolated.disconnect_store();
    assert_eq!(update(&isolated.engine(), "opt:mtu=1200").unwrap_err().code(), ErrorCode::StoreUnreachable);
    let error = update(&a.engine(), "range:10.1.0.10-10.1.0.11").unwrap_err();
    assert_error(&error, ErrorCode::UpdateRejected, &[&stopped.name, &isolated.name]);
    update(&a.engine(), "gateway:10.1.0.200 opt:mtu=1300").unwrap();
    update(&online.engine(), "gateway:10.1.0.254").unwrap();
    stopped.start();
    isolated.reconnect_store();
    for host in &cluster.hosts {
        await_state(host, "c", "mtu 1300 via 10.1.0.254");
    }
    until("check reports no findings", || cluster.hosts.iter().all(|host| host.findings().is_empty()));
}

#[test]
fn concurrent_updates_and_attaches_all_take_effect() {
    let cluster = cluster(3);
    std::thread::scope(|scope| {
        for (n, host) in cluster.hosts.iter().enumerate() {
            scope.spawn(move || (0..6).for_each(|m| drop(host.attach("n", &format!("s{m}")).unwrap())));
            scope.spawn(move || {
                for m in 0..2 {
                    update(&host.engine(), &format!("label:l{n}{m}=x gateway:10.1.0.2{n}{m}")).unwrap();
                    // These race with the attaches, so they may be rejected.
                    drop(update(&host.engine(), &format!("aux:a{n}{m}=10.1.0.{}", 13 + 4 * n + m)));
                }
            });
        }
    });
    cluster.await_sync();
    let network = cluster.hosts[0].engine().network("n").unwrap();
    let subnet = &network.subnets[0].subnet;
    assert_eq!((network.labels.len(), network.endpoints.len()), (6, 21));
    assert!(network.endpoints.iter().all(|e| subnet.aux.values().all(|aux| *aux != e.addresses[0].addr())));
    for host in &cluster.hosts {
        for m in 0..6 {
            await_state(host, &format!("s{m}"), &format!("via {}", subnet.gateway.unwrap()));
        }
    }
    cluster.assert_claims();
}

#[test]
fn restored_store_does_not_revert_an_update() {
    let cluster = cluster(1);
    let backup = cluster.server.snapshot();
    update(&cluster.hosts[0].engine(), "opt:mtu=1300").unwrap();
    cluster.await_sync();
    cluster.server.restore(&backup);
    until("the record is rewritten", || {
        let record = cluster.server.store().list("network/").unwrap().0.remove(0).value;
        serde_json::from_slice::<model::Network>(&record).unwrap().settings.mtu == Some(1300)
    });
}

#[test]
fn host_access_enabled_elsewhere_needs_permission() {
    let cluster = cluster(3);
    let [a, on_lan, other] = &cluster.hosts[..] else { unreachable!() };
    on_lan.kernel.add_host_address("eth0", "10.1.0.201/24".parse().unwrap());
    update(&a.engine(), "opt:host_access=true").unwrap();
    let is_refused = || other.findings().iter().any(|finding| finding.contains("the update is incomplete"));
    until("the hosts react", || has_host_access(on_lan.host_links()) && is_refused());
    assert!(has_host_access(a.host_links()));
    assert!(!has_host_access(other.host_links()));
    let finding = audit(&other.engine()).remove(0);
    assert!(finding.code == FindingCode::UpdateIncomplete, "{finding:?}");
    assert!(finding.message().contains("--host-access"), "{finding:?}");
    update(&other.engine(), "opt:host_access=false").unwrap();
    until("host access is removed", || {
        cluster.hosts.iter().all(|host| !has_host_access(host.host_links()) && host.findings().is_empty())
    });
    until("its addresses are released", || !cluster.server.keys().iter().any(|key| key.starts_with("host-access/")));
}

#[test]
fn forged_update_cannot_change_fixed_settings() {
    let cluster = cluster(1);
    let entry = cluster.server.store().list("network/").unwrap().0.remove(0);
    let original: serde_json::Value = serde_json::from_slice(&entry.value).unwrap();
    let fixed = || {
        let network = cluster.hosts[0].engine().network("n").unwrap();
        (network.parent, network.options, network.settings.driver, network.subnets[0].subnet.prefix)
    };
    let before = fixed();
    for (generation, (field, value)) in (1..).zip([
        ("/parent", "eth9"),
        ("/options/parent", "eth9"),
        ("/settings/driver/mode", "passthru"),
        ("/subnets/0/prefix", "10.0.0.0/8"),
    ]) {
        let mut record = original.clone();
        record["history"] = serde_json::json!({ "generation": generation });
        *record.pointer_mut(field).unwrap() = value.into();
        cluster.server.store().commit(Txn::new().put(entry.key.clone(), record.to_string())).unwrap();
        cluster.await_sync();
        assert_eq!(fixed(), before, "{field}");
    }
}
