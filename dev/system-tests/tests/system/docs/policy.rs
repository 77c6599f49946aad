//! Follows the network policy guide with its example, on a single host.

use std::io::ErrorKind;
use std::net::{IpAddr, TcpStream};
use std::time::Duration;

use testkit::{Lan, TestDaemon, until};

use super::read;
use crate::fixtures::testbed::{Container, Runtime, start_runtime};

#[test]
fn policy_example_isolates_the_database() {
    let lan = Lan::new().unwrap();
    let daemon = TestDaemon::start(&lan.host1).unwrap();
    let example = read("examples/policy.yaml");
    let file = tempfile::NamedTempFile::new().unwrap();
    let apply = |text: &str, flags: &str| {
        std::fs::write(&file, text).unwrap();
        daemon.shell(&format!("trunkline policy apply {flags} -f - < {}", file.path().display())).unwrap()
    };
    daemon.ok("network create -d overlay --subnet 10.9.0.0/24 backend".split(' ')).unwrap();
    let runtime = start_runtime(Runtime::Run, &daemon);
    let [web, db, other] = ["web", "db", "other"].map(|name| {
        runtime.start(name, "backend", &[format!("--label=app={name}")]).unwrap();
        let container = runtime.container(name);
        (container.interface().addresses[0].addr(), container)
    });
    // Nothing listens, but a reset shows that the packet passed.
    let passes = |from: &(IpAddr, Container), to: IpAddr, port: u16| {
        let connect = || TcpStream::connect_timeout(&(to, port).into(), Duration::from_millis(500));
        from.1.netns.enter(connect).unwrap().is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    };

    let invalid = apply(&example.replace("5432", "postgres"), "");
    let line = example.lines().position(|line| line.contains("5432")).unwrap() + 1;
    assert!(!invalid.success(), "{invalid}");
    assert!(invalid.stderr.contains(&format!("line {line}:")), "{invalid}");
    let planned = apply(&example, "--dry-run");
    assert!(planned.stdout.contains("+ allow ingress from app=web on TCP/5432"), "{planned}");
    assert_eq!(daemon.ok(["policy", "ls", "-q"]).unwrap(), "");
    until!(passes(&other, db.0, 5432));

    let applied = apply(&example, "");
    assert!(applied.success(), "{applied}");
    assert!(applied.stdout.contains("in force on 1 host"), "{applied}");
    assert!(!passes(&other, db.0, 5432));
    assert!(!passes(&web, db.0, 22));
    assert!(!passes(&db, web.0, 80));
    until!(passes(&web, db.0, 5432) && passes(&other, web.0, 80));
    let report = daemon.cli(["explain", "other", "db:5432"]).unwrap();
    assert!(report.stdout.contains("policy_drop"), "{report}");

    daemon.ok(["check"]).unwrap();
    assert_eq!(daemon.ok(["policy", "inspect", "default-deny", "web", "db"]).unwrap(), example.trim_end());
    daemon.ok(["policy", "rm", "default-deny", "web", "db"]).unwrap();
    until!(passes(&other, db.0, 5432));
    runtime.clear();
}
