//! Tests the routes of networks with `export_routes`.

use kernel::{ExportedRoute, Kernel, KernelEvent, SandboxPath};
use model::FindingCode;
use model::request::EndpointSpec;
use model::update::NetworkUpdate;
use testkit::until;
use trunkline_engine::Caller;

use crate::fixture::audit::audit;
use crate::fixture::{TestEngine, spec};
use crate::lost_parent::connect_docker;

const NONE: [&str; 0] = [];
const SECOND: [&str; 2] = ["10.30.0.2", "fd00:30::2"];
const BOTH: [&str; 4] = ["10.30.0.1", "10.30.0.2", "fd00:30::1", "fd00:30::2"];
const OPTIONS: [(&str, &str); 3] = [("parent", "eth0"), ("ipvlan_mode", "l3"), ("export_routes", "")];

/// Gives the host the default routes that a routed network needs on its parent.
fn add_default_routes(fixture: &TestEngine, link: &str) {
    for (destination, router) in [("0.0.0.0/0", "192.168.1.1"), ("::/0", "fe80::1")] {
        fixture.kernel().add_host_route(link, plan::Route::new(destination.parse().unwrap(), router.parse().ok()));
    }
}

/// Creates the network `n` with the containers `c1` and `c2`.
fn start(fixture: &TestEngine) -> [SandboxPath; 2] {
    add_default_routes(fixture, "eth0");
    fixture.create(&spec("ipvlan", "n", &["10.30.0.0/24", "fd00:30::/64"], &OPTIONS)).unwrap();
    [1, 2].map(|n| attach(fixture, n))
}

fn attach(fixture: &TestEngine, n: u8) -> SandboxPath {
    let name = format!("c{n}");
    let ip = Some(format!("10.30.0.{n}"));
    let ip6 = Some(format!("fd00:30::{n}"));
    let sandbox = fixture.sandbox(&name);
    fixture.connect("n", &name, EndpointSpec { name: name.clone(), ip, ip6, ..EndpointSpec::default() }).unwrap();
    sandbox
}

fn exported(fixture: &TestEngine) -> Vec<String> {
    fixture.kernel().exported_routes().unwrap().iter().map(|route| route.address.to_string()).collect()
}

fn codes(fixture: &TestEngine) -> Vec<FindingCode> {
    [audit(&fixture.engine), fixture.engine.warnings()].concat().iter().map(|finding| finding.code).collect()
}

/// Restarts the engine, and returns how many routes it added or removed.
fn restart(fixture: &mut TestEngine) -> u64 {
    let before = fixture.kernel().counts().export_changes;
    fixture.reopen();
    fixture.kernel().counts().export_changes - before
}

#[test]
fn routes_follow_readiness_the_option_and_the_container() {
    for mut fixture in [TestEngine::new(), TestEngine::shared()] {
        let [first, _] = start(&fixture);
        assert_eq!(exported(&fixture), BOTH);
        fixture.engine.set_ready(Caller::ROOT, "c1", false).unwrap();
        assert_eq!(exported(&fixture), SECOND);
        assert_eq!(codes(&fixture), [FindingCode::ExportedRouteWithdrawn]);
        assert_eq!(restart(&mut fixture), 0);
        fixture.engine.set_ready(Caller::ROOT, "c1", true).unwrap();
        assert_eq!(exported(&fixture), BOTH);

        until!(fixture.store_reachable());
        for (value, expected) in [("false", &NONE[..]), ("true", &BOTH)] {
            let options = [("export_routes".into(), value.into())].into();
            fixture.engine.update_network("n", &NetworkUpdate { options, ..NetworkUpdate::default() }, false).unwrap();
            until!(exported(&fixture) == expected);
        }

        fixture.kernel().destroy_namespace(&first.id);
        until!(exported(&fixture) == SECOND);
        fixture.disconnect("n", "c2").unwrap();
        assert_eq!(exported(&fixture), NONE);
    }
}

#[test]
fn docker_container_is_exported_while_it_has_its_interface() {
    let mut fixture = TestEngine::new();
    fixture.create(&spec("ipvlan", "a", &["10.30.0.0/24"], &OPTIONS)).unwrap();
    connect_docker(&fixture, "a", &fixture.sandbox("c"), "eth3", true);
    until!(exported(&fixture).len() == 1);
    assert_eq!(restart(&mut fixture), 0);
    fixture.engine.runtimes().delete_endpoint("a").unwrap();
    assert_eq!(exported(&fixture), NONE);
}

#[test]
fn routes_return_after_the_kernel_has_deleted_them() {
    let fixture = TestEngine::new();
    start(&fixture);
    let kernel = fixture.kernel();
    let flap = || {
        kernel.change_host_link("eth0", |link| link.up = false);
        until!(codes(&fixture) == [FindingCode::ParentDown]);
        kernel.change_host_link("eth0", |link| link.up = true);
    };
    // The daemon does not see the link down.
    let brief_flap = || {
        kernel.lose_exported_routes("eth0");
        kernel.change_host_link("eth0", |_| ());
    };
    let recreate = || {
        kernel.remove_host_link("eth0");
        kernel.add_physical("eth0");
    };
    for fault in [&flap as &dyn Fn(), &brief_flap, &|| kernel.flush_host_addresses("eth0"), &recreate] {
        fault();
        add_default_routes(&fixture, "eth0");
        until!(exported(&fixture) == BOTH && codes(&fixture).is_empty());
    }
}

#[test]
fn check_reports_missing_and_stale_routes_until_the_audit() {
    let mut fixture = TestEngine::new();
    start(&fixture);
    // Without its threads, the engine repairs nothing.
    fixture.engine.stop();
    let routes = fixture.kernel().exported_routes().unwrap();
    let route = *routes.first().unwrap();
    fixture.kernel().set_exported(route, false).unwrap();
    let address = "10.30.0.9".parse().unwrap();
    let link = route.link + 1;
    for stale in
        [ExportedRoute { address, ..route }, ExportedRoute { link, ..route }, ExportedRoute { table: 7, ..route }]
    {
        fixture.kernel().set_exported(stale, true).unwrap();
    }
    let findings = audit(&fixture.engine);
    assert_eq!(codes(&fixture), [FindingCode::ConfigurationDrift; 4]);
    let subjects = Vec::from_iter(findings.iter().map(|finding| finding.object.as_str()));
    assert_eq!(subjects, ["endpoint", "host", "host", "host"]);

    assert_eq!(restart(&mut fixture), 4);
    fixture.kernel().set_exported(route, false).unwrap();
    fixture.kernel().set_exported(ExportedRoute { address, ..route }, true).unwrap();
    fixture.kernel().emit(&KernelEvent::Overrun);
    until!(fixture.kernel().exported_routes().unwrap() == routes);
}

#[test]
fn only_running_containers_have_routes_after_a_crash_a_reboot_or_a_lost_store() {
    let mut fixture = TestEngine::new();
    let [first, second] = start(&fixture);
    fixture.engine.stop();
    fixture.kernel().destroy_namespace(&first.id);
    assert_eq!(restart(&mut fixture), 2);
    assert_eq!(exported(&fixture), SECOND);

    // A reboot leaves records, but neither routes nor containers.
    fixture.engine.stop();
    fixture.kernel().destroy_namespace(&second.id);
    for up in [false, true] {
        fixture.kernel().change_host_link("eth0", |link| link.up = up);
    }
    assert_eq!(restart(&mut fixture), 0);
    let second = attach(&fixture, 2);

    fixture.lose_store();
    assert_eq!(exported(&fixture), SECOND);
    fixture.kernel().destroy_namespace(&second.id);
    fixture.kernel().emit(&KernelEvent::Overrun);
    until!(exported(&fixture).is_empty());
}

#[test]
fn host_without_the_option_reads_no_routes_after_startup() {
    let fixture = TestEngine::new();
    add_default_routes(&fixture, "eth0");
    fixture.process.take_calls();
    fixture.create(&spec("ipvlan", "n", &["10.30.0.0/24", "fd00:30::/64"], &OPTIONS[..2])).unwrap();
    attach(&fixture, 1);
    assert_eq!(codes(&fixture), []);
    fixture.disconnect("n", "c1").unwrap();
    assert!(!fixture.process.take_calls().iter().any(|call| call.contains("exported")));
}

#[test]
fn route_that_returns_first_does_not_hide_the_loss_of_the_others() {
    for name in ["c1", "c2"] {
        let mut fixture = TestEngine::new();
        start(&fixture);
        // Work that is left over from the attaches would restore the routes too.
        fixture.reopen();
        fixture.engine.set_ready(Caller::ROOT, name, false).unwrap();

        fixture.kernel().lose_exported_routes("eth0");
        fixture.engine.set_ready(Caller::ROOT, name, true).unwrap();
        fixture.kernel().change_host_link("eth0", |_| ());
        until!(exported(&fixture) == BOTH);
    }
}

#[test]
fn parent_without_routes_is_a_fault_only_for_containers_on_a_host_with_a_router() {
    let fixture = TestEngine::new();
    let warnings = fixture.create(&spec("ipvlan", "n", &["10.30.0.0/24", "fd00:30::/64"], &OPTIONS)).unwrap();
    assert_eq!(warnings.iter().filter(|warning| warning.contains("no default route on eth0")).count(), 2);
    attach(&fixture, 1);
    assert_eq!(codes(&fixture), [FindingCode::ParentNotConfigured; 2]);

    fixture.kernel().add_physical("wan0");
    add_default_routes(&fixture, "wan0");
    assert_eq!(codes(&fixture), [FindingCode::ParentCannotRoute; 2]);
    fixture.disconnect("n", "c1").unwrap();
    assert_eq!(codes(&fixture), [FindingCode::ParentNotConfigured; 2]);

    add_default_routes(&fixture, "eth0");
    assert_eq!(codes(&fixture), []);
}
