//! Tests the number and order of calls in attach and detach. An address must be claimed before it carries traffic, and
//! its link must be deleted before it is released.

use std::time::Duration;

use kernel::{Kernel, Netns, SandboxPath};
use model::request::EndpointSpec;
use testkit::until;

use crate::fixture::cluster::{Cluster, Condition, TestHost};
use crate::fixture::{TestEngine, path, spec};

/// Pins the kernel and store calls of a macvlan attach, because extra calls add up over hundreds of containers. Run
/// `cargo xtask bench compare --only cni` before changing the list.
#[test]
fn macvlan_attach_performs_only_expected_calls() {
    let fixture = TestEngine::new();
    fixture.create(&spec("macvlan", "n", &["192.168.1.0/24"], &[("parent", "eth0")])).unwrap();
    // Warm up, because the first attach can race with the startup of the LAN listener thread.
    fixture.sandbox("first");
    fixture.connect("n", "first", EndpointSpec::default()).unwrap();
    fixture.sandbox("a");
    let commits = fixture.process.store.steps();
    fixture.process.take_calls();
    fixture.connect("n", "a", EndpointSpec::default()).unwrap();
    // The last two look for a network of the runtime's own, whose replies would need routing rules.
    let expected = ["namespace", "ipv6_sysctls", "apply", "watch_sandbox", "announce", "observe", "routing_rules"];
    assert_eq!(fixture.process.take_calls(), expected);
    let log = fixture.process.store.log().split_off(commits);
    assert_eq!(log.len(), 1, "{log:?}");
    assert!(log[0].starts_with("submit put endpoint/"), "{log:?}");
}

/// Until the store confirms the claim, another host may own the address, so no traffic may be sent from it.
#[test]
fn link_stays_down_until_claim_commits() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    cluster.overlay("over", &["10.9.0.0/24"], &[("peers", "eager")]);
    let lan = spec("macvlan", "lan", &["192.168.1.0/24"], &[("parent", "eth0")]);
    host.engine().create_network(&lan).unwrap();
    for network in ["over", "lan"] {
        // Warm up, because the first attach reads the network's endpoints from the store.
        host.attach(network, &format!("first-{network}")).unwrap();
        host.sandbox(network);
        host.connection.set(Condition::Hangs(Duration::from_secs(60)));
        std::thread::scope(|scope| {
            let attach = scope.spawn(|| host.attach(network, network));
            until("the claim transaction is blocked", || host.connection.has_blocked_transaction());
            // An overlay link may already exist, but it must be down and have no addresses.
            let bare = usize::from(network == "over");
            until!("the links that precede the claim exist", links(host, network).len() == bare);
            for link in links(host, network) {
                assert!(!link.info.up, "{network}: {link:?}");
                assert!(link.addresses.is_empty(), "{network}: {link:?}");
            }
            assert!(host.kernel.announced().iter().all(|a| a.sandbox.path != path(network)));
            host.connection.set(Condition::Healthy);
            attach.join().unwrap().unwrap();
        });
        assert!(links(host, network).iter().all(|link| link.info.up && !link.addresses.is_empty()));
    }
}

/// Returns the links in a sandbox, excluding loopback.
fn links(host: &TestHost, sandbox: &str) -> Vec<plan::ObservedLink> {
    let id = host.kernel_namespace(sandbox).unwrap();
    let observed = host.kernel.observe(&Netns::Sandbox(SandboxPath { path: path(sandbox), id }), None).unwrap();
    observed.into_iter().filter(|link| link.info.name != "lo").collect()
}

/// A detach must not release an address while its link exists, no matter which kernel step fails.
#[test]
fn address_is_released_only_after_link_is_deleted() {
    for (shared, uses_gc) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut failed = 0;
        for step in 1.. {
            let fixture = if shared { TestEngine::shared() } else { TestEngine::new() };
            fixture.create(&spec("macvlan", "n", &["192.168.1.0/24"], &[("parent", "eth0")])).unwrap();
            let a = fixture.sandbox("a");
            let _ = fixture.sandbox("b");
            let requested = || EndpointSpec { ip: Some("192.168.1.7".into()), ..EndpointSpec::default() };
            fixture.connect("n", "a", requested()).unwrap();
            let before = fixture.process.kernel.steps();
            fixture.process.kernel.fail_at(before + step);
            let outcome = fixture.disconnect("n", "a");
            let past_last_step = fixture.process.kernel.steps() < before + step;
            fixture.process.kernel.revive();
            let link_exists = !fixture.links_in(&a).is_empty();
            assert_eq!(outcome.is_err(), link_exists, "shared {shared}, step {step}: {outcome:?}");
            let claimed = fixture.process.claims().iter().any(|key| key.ends_with("/192.168.1.7/"));
            if link_exists {
                failed += 1;
                assert!(claimed || !shared, "step {step}: claim released while the link exists");
            }

            // Both `gc` and the next request for an address complete a failed detach.
            if link_exists && uses_gc {
                fixture.engine.gc(false).unwrap();
                assert!(fixture.links_in(&a).is_empty());
            }
            if !link_exists || uses_gc {
                assert!(fixture.process.claims().is_empty());
            }
            fixture.connect("n", "b", requested()).unwrap();
            assert!(fixture.links_in(&a).is_empty(), "shared {shared}, step {step}: address reallocated");
            if past_last_step {
                break;
            }
        }
        assert!(failed > 0, "no injected fault made the detach fail");
    }
}
