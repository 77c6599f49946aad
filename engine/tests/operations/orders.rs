//! The order of an attach and of a detach: claim before traffic, link gone before release; and what an attach costs.

use crate::rig::cluster::{Cluster, Condition, Member};
use crate::rig::{Rig, path, spec};
use kernel::{Kernel, Place, SandboxPath};
use lab::until;
use model::request::EndpointSpec;
use std::time::Duration;

/// What an attach to a macvlan network asks of the kernel and the store. Each call more is felt by whoever starts
/// hundreds of containers: a change of this list needs a reason, and a look at `cargo xtask bench attach`.
#[test]
fn one_macvlan_attach_makes_these_calls() {
    let rig = Rig::new();
    rig.create(&spec("macvlan", "n", &["192.168.1.0/24"], &[("parent", "eth0")])).unwrap();
    // The first one may be quicker than the thread that begins to listen to the LAN.
    rig.sandbox("first");
    rig.connect("n", "first", EndpointSpec::default()).unwrap();
    rig.sandbox("a");
    let commits = rig.process.store.steps();
    rig.process.take_calls();
    rig.connect("n", "a", EndpointSpec::default()).unwrap();
    assert_eq!(rig.process.take_calls(), ["namespace", "apply", "watch_sandbox", "announce"]);
    let log = rig.process.store.log().split_off(commits);
    assert_eq!(log.len(), 1, "{log:?}");
    assert!(log[0].starts_with("submit put endpoint/"), "{log:?}");
}

/// While the store has not answered, another host may have the address: nothing may be sent from it.
#[test]
fn nothing_is_sent_before_its_claim() {
    let cluster = Cluster::new(1);
    let host = &cluster.hosts[0];
    cluster.overlay("over", &["10.9.0.0/24"], &[("peers", "eager")]);
    let lan = spec("macvlan", "lan", &["192.168.1.0/24"], &[("parent", "eth0")]);
    host.engine().create_network(&lan).unwrap();
    for network in ["over", "lan"] {
        // Who is on the network is read before the first endpoint.
        host.attach(network, &format!("first-{network}")).unwrap();
        host.sandbox(network);
        host.line.set(Condition::Hangs(Duration::from_secs(60)));
        std::thread::scope(|scope| {
            let attach = scope.spawn(|| host.attach(network, network));
            until("the store holds the claim", || host.line.holds_transaction());
            // An overlay's bare link may be there already.
            let bare = usize::from(network == "over");
            until("the link is made as far as it may be", || links(host, network).len() == bare);
            for link in links(host, network) {
                assert!(!link.info.up && link.addresses.is_empty(), "{network}: {link:?}");
            }
            assert!(host.kernel.announced().iter().all(|a| a.sandbox.path != path(network)));
            host.line.set(Condition::Fine);
            attach.join().unwrap().unwrap();
        });
        assert!(links(host, network).iter().all(|link| link.info.up && !link.addresses.is_empty()));
    }
}

/// The links of a sandbox besides its loopback and an overlay's egress link.
fn links(host: &Member, sandbox: &str) -> Vec<plan::SeenLink> {
    let id = host.kernel_namespace(sandbox).unwrap();
    let seen = host.kernel.observe(&Place::Sandbox(SandboxPath { path: path(sandbox), id }), None).unwrap();
    seen.into_iter().filter(|link| link.info.name != "lo").collect()
}

/// Whichever of its kernel steps fails, a detach leaves no link whose address anybody else can get.
#[test]
fn an_address_is_free_only_when_its_link_is_gone() {
    for shared in [false, true] {
        let mut failed = 0;
        for step in 1.. {
            let rig = if shared { Rig::shared() } else { Rig::new() };
            rig.create(&spec("macvlan", "n", &["192.168.1.0/24"], &[("parent", "eth0")])).unwrap();
            let (a, _) = (rig.sandbox("a"), rig.sandbox("b"));
            let wish = || EndpointSpec { ip: Some("192.168.1.7".into()), ..EndpointSpec::default() };
            rig.connect("n", "a", wish()).unwrap();
            let before = rig.process.kernel.steps();
            rig.process.kernel.fail_at(before + step);
            let outcome = rig.disconnect("n", "a");
            let is_over = rig.process.kernel.steps() < before + step;
            rig.process.kernel.revive();
            let there = !rig.links_in(&a).is_empty();
            assert_eq!(outcome.is_err(), there, "shared {shared}, step {step}: {outcome:?}");
            let claimed = rig.process.claims().iter().any(|key| key.ends_with("/192.168.1.7/"));
            if there {
                failed += 1;
                assert!(claimed || !shared, "step {step}: the claim is released while the link lives");
                assert!(rig.connect("n", "b", wish()).is_err(), "shared {shared}, step {step}: given out again");
                // The audit completes it.
                rig.engine.gc(false).unwrap();
                assert!(rig.links_in(&a).is_empty());
            }
            assert!(rig.process.claims().is_empty());
            rig.connect("n", "b", wish()).unwrap();
            if is_over {
                break;
            }
        }
        assert!(failed > 0, "no step of a detach could fail");
    }
}
