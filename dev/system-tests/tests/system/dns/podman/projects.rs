//! Tests the names in a Compose project while Podman's list of its containers is late or out of date.

use std::time::Duration;

use testkit::{Process, until, until_eq};

use super::api::service;
use super::{Fixture, TRUNKLINE, lan, start_as_root};
use crate::fixtures::podman_socket;

impl Fixture<'_> {
    /// Replaces the container `name`, which is the database of `blog`. Other projects have a `db` too.
    fn recreate_database(&self, name: &str, address: &str) {
        self.run(
            name,
            &format!("--replace --stop-timeout 0 {} --network blog:ip={address},alias=db", service("blog", "db")),
        );
    }

    fn start_blog(&self) {
        self.ok("network create --subnet 10.90.0.0/24 blog");
        self.recreate_database("blog-db-1", "10.90.0.9");
        self.run("proxy", &format!("{} --network lan --network blog --network back", service("blog", "proxy")));
        self.await_listing("blog-db-1");
    }

    /// Waits until a project's list has the container `name`.
    fn await_listing(&self, name: &str) {
        until!(self.output("endpoint ls --format json").contains(&format!("\"{name}\": [")));
    }

    /// Returns the number of connections that Podman's service has accepted and not yet closed.
    fn open_requests(&self) -> usize {
        let sockets = self.daemon.host().run("ss", ["-Hx", "src", "/api.sock"]).unwrap();
        sockets.stdout.lines().count()
    }
}

#[test]
fn recreated_database_resolves_without_the_api_and_without_the_daemon() {
    let (_switch, host, _router, _upstream) = lan();
    let mut fixture = start_as_root(&host);
    let socket = podman_socket::start(&fixture.podman, &fixture.daemon);
    fixture.start_blog();

    // The daemon does not see this Podman's storage, and has to notice the new name without it.
    fixture.ok("rm -f -t 0 blog-db-1");
    fixture.recreate_database("blog_db_1", "10.90.0.10");
    fixture.await_listing("blog_db_1");
    assert_eq!(fixture.dig("proxy", TRUNKLINE, "db"), "10.90.0.10");

    drop(socket);
    fixture.recreate_database("blog_db_1", "10.90.0.11");
    fixture.assert_answers("proxy", &[TRUNKLINE, "10.90.0.1"], &[("db", "10.90.0.11")]);

    fixture.daemon.kill9().unwrap();
    fixture.recreate_database("blog_db_1", "10.90.0.12");
    fixture.assert_answers("proxy", &[TRUNKLINE, "10.90.0.1"], &[("db", "10.90.0.12")]);
    fixture.ok("stop blog_db_1");
    assert_eq!(fixture.dig("proxy", TRUNKLINE, "db"), "NXDOMAIN");
}

#[test]
fn locked_container_gets_few_requests_and_holds_up_no_other_project() {
    let (_switch, host, _router, _upstream) = lan();
    let fixture = start_as_root(&host);
    let _socket = podman_socket::start(&fixture.podman, &fixture.daemon);
    fixture.reveal("/var/lib/containers/storage");
    fixture.start_blog();
    fixture.run("shop", &format!("{} --network lan", service("shop", "front")));
    fixture.await_listing("shop");

    // Podman locks a container while it exports it, and nothing reads beyond the first byte of this archive.
    let script = "podman export blog-db-1 | { head -c 1 >/run/exporting; sleep 1000; }";
    let _backup = Process::spawn(&host, fixture.podman.command("sh", ["-c", script])).unwrap();
    until!(fixture.podman.command("test", ["-s", "/run/exporting"]).status().unwrap().success());

    // A neighbor's name must resolve although the project cannot be listed. The time limit allows for a slow machine.
    fixture.run("worker", &format!("{} --network lan", service("blog", "worker")));
    assert_eq!(fixture.dig("worker", TRUNKLINE, "+time=12 web"), "192.168.1.20");

    fixture.ok(&format!("create --name shop-db-1 {} --network lan:alias=db busybox true", service("shop", "db")));
    until_eq("db after its creation", &"NXDOMAIN", || fixture.dig("shop", TRUNKLINE, "db"));

    // Each request times out after two seconds, so there would be several more if they were repeated.
    std::thread::sleep(Duration::from_secs(8));
    until!(fixture.open_requests() == 1);
}

#[test]
fn podman_without_containers_is_not_followed_for_expose() {
    let (_switch, host, _router, _upstream) = lan();
    let fixture = start_as_root(&host);
    let _socket = podman_socket::start(&fixture.podman, &fixture.daemon);
    fixture.daemon.ok(["expose", "--all"]).unwrap();
    until!(fixture.open_requests() > 0);

    fixture.ok("--events-backend=file rm -af -t 0");
    until!(fixture.open_requests() == 0);

    fixture.run("films", "--network back -p 8096:8096");
    until!(fixture.output("endpoint ls").contains("films"));
}
