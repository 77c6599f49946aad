//! Labels that are unknown, or that come from an image, isolate a container but grant it nothing.

use testkit::until;

use super::{ALLOWED, DENIED, OVERLAY, POLICY, apply, create_network, findings, reaches};
use crate::fixtures::testbed::{Container, INTERNET, Runtime, Testbed};

fn start(bed: &Testbed<'_>, name: &str, flags: &str) -> Container {
    bed.runtime.start(name, "app", &[flags.to_owned()]).unwrap();
    bed.runtime.container(name)
}

fn check(kind: Runtime) {
    Testbed::run(kind, |bed| {
        create_network(bed, "app", "overlay", OVERLAY);
        apply(bed, POLICY);
        assert!(bed.trunkline("check").unwrap().contains("policy_selector_unmatched"));
        let db = start(bed, "db", "--label=app=db");
        let web = start(bed, "web", "--label=app=web");
        if kind == Runtime::Podman {
            assert!(!reaches(&db, INTERNET[0], ALLOWED));
            assert!(!reaches(&web, INTERNET[0], ALLOWED));
            assert!(findings(bed).contains("podman.socket"));
            assert!(bed.trunkline("check").is_err());
        }
        let _api = bed.runtime.start_api();
        until!(reaches(&db, INTERNET[0], ALLOWED) && reaches(&web, INTERNET[0], DENIED));
        assert!(!reaches(&db, INTERNET[0], DENIED));
        until!(bed.trunkline("check").is_ok_and(|report| !report.contains("policy_")));

        bed.runtime.label_image("app=db");
        let impostor = start(bed, "impostor", "");
        until!(findings(bed).contains("its image has the same label"));
        assert!(!reaches(&impostor, INTERNET[0], ALLOWED));
        let admits_db = "{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {name: web}, \
                         spec: {containerSelector: {matchLabels: {app: web}}, \
                         ingress: [{from: [{containerSelector: {matchLabels: {app: db}}}]}]}}";
        apply(bed, admits_db);
        assert!(bed.daemon.cli(["check"]).unwrap().stdout.contains("[policy_peer_unverified]"));
        bed.runtime.remove("impostor").unwrap();
        let option = if kind == Runtime::Podman { "app:" } else { "name=app,driver-opt=" };
        let confirmed = start(bed, "confirmed", &format!("--network={option}label.app=db"));
        until!(reaches(&confirmed, INTERNET[0], ALLOWED) && bed.trunkline("check").is_ok());
    });
}

#[test]
fn docker_image_labels_grant_nothing() {
    check(Runtime::Docker);
}

#[test]
fn podman_labels_count_once_they_are_known() {
    check(Runtime::Podman);
}

fn check_bystander(kind: Runtime) {
    Testbed::run(kind, |bed| {
        let _api = bed.runtime.start_api();
        create_network(bed, "app", "overlay", OVERLAY);
        let flags = ["--label=routing.key=orders.*".to_owned(), "--label=dbPass=hunter2".to_owned()];
        bed.runtime.start("audit", "app", &flags).unwrap();
        let listing = || bed.trunkline("endpoint ls --format json").unwrap();
        until!(listing().contains("dbPass"));

        apply(bed, &POLICY.replace("app: db", "routing.key: orders.created.eu"));
        assert!(!bed.trunkline("policy ls --format json").unwrap().contains("audit"));
        until!(reaches(&bed.runtime.container("audit"), INTERNET[0], DENIED));
        assert!(!listing().contains("hunter2"));
    });
}

#[test]
fn docker_container_is_not_isolated_for_a_value_that_cannot_match() {
    check_bystander(Runtime::Docker);
}

#[test]
fn podman_container_is_not_isolated_for_a_value_that_cannot_match() {
    check_bystander(Runtime::Podman);
}
