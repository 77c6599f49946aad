//! What local users can ask of the rootless socket.

use std::fmt::Debug;
use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use api::{ClientError, call};
use model::ErrorCode::{self, EndpointNotFound, LimitExceeded, PermissionDenied, RequestTooLarge};
use model::request::{ConnectRequest, Target};
use model::rootless::user_path;
use model::{Container, Labels, NetworkSpec};
use testkit::until;

use super::lab::{ALICE, BOB, EVE, Lab, ROUTER, owner};
use crate::fixtures::testbed::connects;

#[track_caller]
fn assert_refused<T: Debug>(result: Result<T, ClientError>, code: ErrorCode) {
    assert_eq!(result.as_ref().map_err(ClientError::code).err(), Some(code), "{result:?}");
}

/// Counts the guards and overlay namespaces.
fn namespaces(lab: &Lab<'_>) -> usize {
    std::fs::read_dir(lab.daemon.run_dir().join("netns")).unwrap().count()
}

#[test]
fn users_get_only_what_was_granted() {
    Lab::run(|lab| {
        let alice = lab.user(ALICE);
        let bob = lab.user(BOB);
        let root = lab.user(0);
        assert_refused(lab.user(EVE).connect("lan", "web", |_| {}), PermissionDenied);
        assert_refused(bob.send(&call::network("app")), PermissionDenied);
        assert_refused(bob.send(&call::networks()), PermissionDenied);
        let host = Target::Path(user_path(root.pid(), Path::new("/proc/self/ns/net")));
        for target in [bob.target(), root.target(), host, Target::Pid(alice.pid()), Target::Path("/mnt/net".into())] {
            assert_refused(alice.connect("lan", "web", |it| it.target = target), PermissionDenied);
        }
        lab.trunkline(&format!("network connect lan {}", root.pid()));
        assert_refused(alice.disconnect("lan", root.target()), PermissionDenied);
        lab.trunkline("run --name db --network lan --ip 192.168.56.130 true");
        let changes: [fn(&mut ConnectRequest); 5] = [
            |it| it.define = Some(NetworkSpec::default()),
            |it| it.endpoint.mac_address = Some("02:00:00:00:00:01".into()),
            |it| it.endpoint.ip = Some("192.168.56.5".into()),
            |it| it.endpoint.ip = Some("192.168.56.130".into()),
            |it| it.endpoint.options.labels = Labels::new([("app".to_owned(), "db".to_owned())]).unwrap(),
        ];
        for change in changes {
            assert_refused(alice.connect("lan", "web", change), PermissionDenied);
        }
        assert_refused(alice.connect("lan", "web", |it| it.endpoint.name = "x".repeat(20_000)), RequestTooLarge);

        let pose_as_bob = |it: &mut ConnectRequest| it.endpoint.container.namespace = Container::field("4243");
        assert_eq!(alice.connect("lan", "web", pose_as_bob).unwrap().name, "4242/web");
        assert_refused(bob.disconnect("lan", Target::Owner(owner("web"))), EndpointNotFound);
        assert_eq!(bob.connect("lan", "web", |_| {}).unwrap().name, "4243/web");

        let others = [1, 2, 3, 4].map(|_| lab.user(ALICE));
        let results = std::thread::scope(|scope| {
            let threads =
                others.each_ref().map(|user| scope.spawn(|| user.connect("lan", &format!("c{}", user.pid()), |_| {})));
            threads.map(|thread| thread.join().unwrap().map(drop).map_err(|error| error.code()))
        });
        assert_eq!(results.iter().filter(|result| **result == Err(LimitExceeded)).count(), 3, "{results:?}");

        // The connection beyond a user's limit is closed at once, and other users are still served.
        let mut flood = bob.act(|socket| Vec::from_iter((0..33).map(|_| UnixStream::connect(socket).unwrap())));
        assert_eq!(flood.last_mut().unwrap().read(&mut [0]).unwrap(), 0);
        alice.send(&call::network("lan")).unwrap();
    });
}

#[test]
fn endpoints_survive_the_daemon_and_leave_nothing_behind() {
    Lab::run(|lab| {
        lab.trunkline("network create -d overlay --subnet 10.9.0.0/24 app");
        let killed = lab.user(ALICE);
        let mover = lab.user(ALICE);
        let address = killed.connect("lan", "web", |_| {}).unwrap().addresses[0].addr().to_string();
        for network in ["lan", "app"] {
            mover.connect(network, "mover", |_| {}).unwrap();
        }
        let is_reachable =
            |lab: &Lab<'_>| lab.router.enter(|| connects(address.parse().unwrap(), Duration::from_secs(1))).unwrap();
        lab.daemon.kill9().unwrap();
        until!(is_reachable(lab));
        lab.daemon.launch().unwrap();
        // The process keeps the namespace alive without its path.
        assert!(killed.shell(lab.host, "umount /mnt/net").success());
        lab.trunkline("gc");
        lab.trunkline("check");
        assert!(lab.trunkline("status").contains("4242/web"));
        let explained = lab.trunkline(&format!("explain -v 4242/web {ROUTER}"));
        assert!(explained.contains("Leaves through uplink"), "{explained}");
        let explained = lab.daemon.cli(["explain", "4242/web", super::lab::HOST]).unwrap().stdout;
        assert!(explained.contains("-o host_access=true"), "{explained}");

        let hide = "touch /mnt/other; unshare --net=/mnt/other true; \
                    for n in 0 1 2; do ip link set eth$n netns /mnt/other || true; done";
        assert!(mover.shell(lab.host, hide).success());
        drop(killed);
        until!(lab.trunkline("endpoint ls -q").is_empty() && namespaces(lab) == 0);
        until!(mover.shell(lab.host, "nsenter --net=/mnt/other ip link show type veth").stdout.is_empty());
        assert!(!is_reachable(lab));
        lab.trunkline("check");

        lab.daemon.kill9().unwrap();
        std::fs::write(lab.config, "").unwrap();
        lab.daemon.launch().unwrap();
        assert!(!lab.socket().exists());
    });
}

#[test]
fn users_cannot_exhaust_or_mislead_the_daemon() {
    Lab::run(|lab| {
        lab.trunkline("network rm lan");
        lab.trunkline("network create -o parent=eth0 --subnet 192.168.56.0/24 --ip-range 192.168.56.128/31 lan");
        let alice = lab.user(ALICE);
        let bob = lab.user(BOB);

        // The kernel can neither add nor delete this route.
        let route = serde_json::json!([{ "destination": "fd01::/64", "target": { "via": "10.0.0.1" }, "metric": 1 }]);
        let route = serde_json::from_value(route).unwrap();
        alice.connect("lan", "web", |it| it.endpoint.namespace_routes = route).unwrap_err();
        assert_eq!(lab.daemon.intents().unwrap(), 0);

        // Bob's static address becomes the next one that the allocator would choose.
        for (user, address) in [(&bob, "192.168.56.128"), (&alice, "192.168.56.129")] {
            user.connect("lan", "db", |it| it.endpoint.ip = Some(address.into())).unwrap();
            user.disconnect("lan", Target::Owner(owner("db"))).unwrap();
        }
        alice.connect("lan", "web", |_| {}).unwrap();
        bob.connect("lan", "db", |it| it.endpoint.ip = Some("192.168.56.128".into())).unwrap();

        let routes = "seq -f 'route add blackhole fd00::%04g' 9999 | ip -batch -";
        assert!(alice.shell(lab.host, routes).success());
        assert!(lab.daemon.cli(["check"]).unwrap().stdout.contains("too many"));
        alice.disconnect("lan", Target::Owner(owner("web"))).unwrap();
        lab.trunkline("check");
    });
}
