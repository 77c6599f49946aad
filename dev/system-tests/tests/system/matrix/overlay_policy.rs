//! The scenarios for network policies.

use testkit::until;

use super::scene::{ATTEMPT, LAN, Outcome, Scene, ensure};
use crate::fixtures::testbed::{INTERNET, connects};

const POLICY: &str = "
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  containerSelector: {matchNames: [db, alice/db]}
  ingress: [{from: [{containerSelector: {matchNames: [web, alice/web]}}], ports: [{port: 9}]}]
  egress: [{to: [{containerSelector: {matchNames: [other, alice/other]}}]}]
";

pub(super) fn on_overlay(scene: &Scene<'_>) -> Outcome {
    with_policy(scene, "overlay", "--subnet=10.9.0.0/24")
}

pub(super) fn on_macvlan(scene: &Scene<'_>) -> Outcome {
    with_policy(scene, "macvlan", LAN)
}

/// The rules hold although the container flushes its own ruleset, and a container cannot take another address.
pub(super) fn guarded(scene: &Scene<'_>) -> Outcome {
    with_policy(scene, "macvlan", &format!("{LAN} --opt=guard=true"))?;
    let web = scene.runtime.container("web");
    ensure!(web.interface().details["linkinfo"]["info_kind"] == "veth", "the interface is {:?}", web.interface());
    web.ip("address add 192.168.1.99/24 dev eth0");
    let answers = |address| scene.router.enter(|| connects(address, ATTEMPT / 4)).unwrap();
    until!(answers(web.address()));
    ensure!(!answers([192, 168, 1, 99].into()), "the container uses another address");
    // Flushing its rules has also removed those of Docker's DNS server, which `check` would report.
    scene.runtime.remove("db")?;
    Ok(())
}

fn with_policy(scene: &Scene<'_>, driver: &'static str, flags: &str) -> Outcome {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, POLICY).unwrap();
    scene.trunkline(&format!("policy apply -f {}", file.path().display()))?;
    let outcome = scene.network("app", driver, flags).and_then(|()| isolates_db(scene));
    // The policy would otherwise apply to the next scenario.
    _ = scene.trunkline("policy rm db");
    outcome
}

fn isolates_db(scene: &Scene<'_>) -> Outcome {
    let db = scene.start("db", "app", "")?;
    let web = scene.start("web", "app", "")?;
    let other = scene.start("other", "app", "")?;
    web.assert_reaches(db.address());
    db.assert_reaches(other.address());
    other.assert_reaches(INTERNET[0]);
    scene.check()?;
    if scene.has_used_option("guard") {
        assert!(db.netns.enter(|| testkit::command("nft").arg("flush ruleset").status()).unwrap().unwrap().success());
    }
    let denied = [(&other, db.address()), (&db, web.address()), (&db, INTERNET[0].parse().unwrap())];
    for (from, to) in denied {
        ensure!(!from.reaches(to, ATTEMPT / 4), "{} reaches {to}", from.address());
    }
    scene.trunkline("policy rm db")?;
    for (from, to) in &denied {
        from.assert_reaches(to);
    }
    Ok(())
}
