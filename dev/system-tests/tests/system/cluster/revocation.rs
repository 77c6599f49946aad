//! Tests that a lost access stays lost: after a restore, a missed revocation or a forged record.

use serde_json::json;
use testkit::until;

use super::{client_store, etcdctl, etcdctl_line, get, last_removal, put, request, state, voter_and_client};
use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::managed::{self, roles};

/// Backs up the cluster on h0, and returns the command that restores it.
fn back_up(cluster: &Cluster<'_>) -> String {
    let path = cluster.daemons[0].run_dir().join("backup.json");
    cluster.ok(0, &format!("cluster backup {}", path.display()));
    format!("cluster recover --yes --backup {}", path.display())
}

fn has_access(cluster: &Cluster<'_>, host: usize) -> bool {
    etcdctl(cluster, host, "get x").success() || client_store(cluster, host).get("x").is_ok()
}

#[test]
fn host_that_joined_after_the_backup_needs_a_new_token() {
    let underlay = Underlay::new(2);
    let cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, "cluster init");
    let old_token = cluster.ok(0, "cluster token -q --client-only");
    let restore = back_up(&cluster);
    let before = last_removal(&cluster);
    let tokens = etcdctl(&cluster, 0, "get --prefix trunkline/v1/cluster/token/").stdout;
    cluster.ok(1, &format!("cluster join {old_token}"));
    // Leaving erases everything that h0 knows about h1.
    cluster.ok(0, "cluster leave --force");
    cluster.ok(0, &restore);
    until!(cluster.ok(1, "cluster status").contains("no certificate"));
    until!(last_removal(&cluster) != before);

    // h1 can neither deliver its own enrollment, nor use a token that an accomplice writes back.
    let update = json!({"update": {"directory": null, "revocation": state(&cluster, 1)["host"]["raw"]}});
    let credentials = cluster.daemons[1].state_dir().join("cluster");
    assert!(request(&cluster, Some(&credentials), &update.to_string()).contains("Ok"));
    for record in tokens.lines().collect::<Vec<_>>().chunks(2) {
        put(&cluster, 0, record[0].trim_start_matches("trunkline/v1/"), record[1]);
    }
    cluster.assert_fails(1, &format!("cluster join {old_token}"), &["invalid_token"]);
    assert!(has_access(&cluster, 0));
    assert!(!has_access(&cluster, 1));
    assert_eq!(roles(&cluster, 0), ["h0=voter"]);

    cluster.ok(1, &format!("cluster join {}", cluster.ok(0, "cluster token -q")));
    assert_eq!(roles(&cluster, 0), ["h0=voter", "h1=client"]);
    assert_eq!(cluster.ok(0, "cluster token ls -q"), "");
    assert!(has_access(&cluster, 1));
    cluster.ok(0, "cluster remove h1");
    assert!(!has_access(&cluster, 1));
}

#[test]
fn restore_does_not_undo_a_removal_that_the_member_knows() {
    let underlay = Underlay::new(2);
    let mut cluster = voter_and_client(&underlay, "cluster init");
    let record = format!("known-host/{}/", state(&cluster, 1)["host"]["value"]["id"].as_str().unwrap());
    until!(!get(&cluster, &record).is_empty());
    let restore = back_up(&cluster);
    let before = last_removal(&cluster);
    cluster.daemons[1].kill9().unwrap();
    cluster.ok(0, "cluster remove h1");
    cluster.ok(0, &restore);
    assert_eq!(get(&cluster, &record), "");
    until!(last_removal(&cluster) != before);
    assert!(!has_access(&cluster, 1));
}

#[test]
fn member_that_missed_the_removal_of_a_member_disconnects_it_later() {
    let underlay = Underlay::new(4);
    let mut cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, "cluster init");
    for host in 1..4 {
        cluster.ok(host, &format!("cluster join {}", cluster.ok(0, "cluster token -q --member")));
    }
    let seen = cluster.daemons[2].run_dir().join("seen");
    let credentials = cluster.daemons[2].state_dir().join("cluster");
    let watch =
        format!("exec {} > {}", etcdctl_line(&credentials, "watch --prefix trunkline/v1/last-removal"), seen.display());
    let mut watch = underlay.hosts[2].spawn(underlay.hosts[2].command("sh", ["-c", &watch])).unwrap();
    let has_seen = |text: &str| std::fs::read_to_string(&seen).is_ok_and(|seen| seen.contains(text));
    until!(etcdctl(&cluster, 0, "put trunkline/v1/last-removal-test/ ready").success() && has_seen("ready"));
    cluster.daemons[2].kill9().unwrap();
    cluster.daemons[0].kill9().unwrap();

    // The voter's etcd keeps running, and sends its changes to the removed host.
    let removal = cluster.cli(1, "cluster remove h2");
    assert!(removal.stderr.contains("can still use the etcd on h0"), "{removal}");
    assert!(removal.stderr.contains("host h0 may still accept h2"), "{removal}");
    let leaked = last_removal(&cluster);
    until!(has_seen(&leaked));
    cluster.daemons[0].launch().unwrap();
    until!(last_removal(&cluster) != leaked);
    assert!(!has_seen(&last_removal(&cluster)));
    watch.kill().and_then(|()| watch.wait()).unwrap();
}

#[test]
fn write_to_the_store_can_neither_hide_a_token_nor_undo_its_revocation() {
    let underlay = Underlay::new(3);
    let mut cluster = voter_and_client(&underlay, "cluster init");
    let token = cluster.json(0, "cluster token");
    let id = token["id"].as_str().unwrap();
    let join = format!("cluster join {}", token["token"].as_str().unwrap());
    let stored = etcdctl(&cluster, 0, &format!("get --prefix trunkline/v1/cluster/token/{id}")).stdout;
    let (key, valid) = stored.trim().trim_start_matches("trunkline/v1/").split_once('\n').unwrap();
    assert!(etcdctl(&cluster, 0, &format!("del trunkline/v1/{key}")).success());
    // `init` printed the other token. The one that h1 used is not listed.
    let listed = cluster.ok(0, "cluster token ls -q");
    assert!(listed.contains(id), "{listed}");
    assert!(listed.lines().count() == 2, "{listed}");

    cluster.assert_fails(1, &format!("cluster token rm {id}"), &["is a client"]);
    let error = cluster.assert_fails(0, "cluster token rm 000000000000", &["invalid_token"]);
    assert!(advice::run(&cluster.daemons[0], &error, "token ls").contains(id));
    let used = state(&cluster, 1)["host"]["value"]["serial"].as_str().unwrap()[..12].to_owned();
    cluster.assert_fails(0, &format!("cluster token rm {used}"), &["h1 has already used"]);
    assert_eq!(cluster.ok(0, &format!("cluster token rm {id}")), id);
    assert!(!cluster.ok(0, "cluster token ls").contains(id));

    cluster.daemons[0].kill9().unwrap();
    put(&cluster, 0, key, valid);
    cluster.daemons[0].launch().unwrap();
    cluster.assert_fails(2, &join, &["invalid_token", "revoked"]);
    until!(get(&cluster, key) != valid);
}

#[test]
fn removal_spares_a_silent_host_that_runs_under_a_new_id() {
    let underlay = Underlay::new(3);
    let mut cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, "cluster init");
    // Only a member may write records under an ID that is not in its certificate.
    managed::join(&cluster, 1);
    cluster.ok(2, &format!("cluster join {}", cluster.ok(0, "cluster token -q --client-only")));
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    // h1 loses its embedded store and its snapshots, and with them its ID, but keeps its certificate.
    cluster.daemons[1].stop().unwrap();
    let state = cluster.daemons[1].state_dir().display().to_string();
    let forget = format!("find {state} -maxdepth 1 -type f -delete && rm -r {state}/trunkline.snapshots");
    underlay.hosts[1].run("sh", ["-c", &forget]).unwrap();
    cluster.daemons[1].launch().unwrap();
    until!(cluster.cli(1, "run -d --net net --ip 10.9.0.11 --name c1 sleep 3600").success());
    cluster.daemons[1].kill9().unwrap();
    until!(!cluster.ok(0, "host ls --filter name=h1").contains("alive"));
    cluster.ok(0, "cluster remove h2");
    cluster.assert_fails(0, "run --rm --net net --ip 10.9.0.11 true", &["address_in_use"]);
}
