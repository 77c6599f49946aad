//! How a member explains its failures, and when its data is rebuilt.

use testkit::until;

use super::attach;
use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::managed::{self, roles};

/// Overwrites all but the two meta pages of etcd's database.
const DAMAGE: &str = "db=data/member/snap/db; dd if=/dev/zero of=$db bs=4096 seek=2 conv=notrunc \
                      count=$(($(stat -c %s $db) / 4096 - 2))";

/// Runs a shell command in a host's store directory, and returns its output.
fn in_store(cluster: &Cluster<'_>, host: usize, line: &str) -> String {
    let daemon = &cluster.daemons[host];
    let line = format!("cd {}/store && {line}", daemon.state_dir().display());
    daemon.host().run("sh", ["-ec", &line]).unwrap().stdout
}

/// Runs `line` in a host's store directory while its daemon and its etcd are down.
fn while_down(cluster: &mut Cluster<'_>, host: usize, line: &str) {
    managed::kill_daemon_and_etcd(cluster, host);
    in_store(cluster, host, line);
    cluster.daemons[host].launch().unwrap();
}

/// Waits until `check` on `host` prints all of `parts`, and returns its output.
fn await_finding(cluster: &Cluster<'_>, host: usize, parts: &[&str]) -> String {
    testkit::wait_for(&format!("check prints {parts:?}"), || {
        let found = cluster.cli(host, "check --format json").stdout;
        parts.iter().all(|part| found.contains(part)).then_some(found)
    })
}

#[test]
fn damaged_voter_is_rebuilt_but_not_while_its_disk_is_full() {
    let underlay = Underlay::new(3);
    let mut cluster = managed::form(&underlay);
    managed::add_net(&cluster);
    // The shell's working directory stays on the old file system.
    let fill = "mount -t tmpfs -o size=300m,mode=755 none $PWD; cp -a --sparse=always . $PWD; cd $PWD; \
                fallocate -l $(($(stat -f -c '%a * %S' .))) filler";
    while_down(&mut cluster, 2, &format!("{DAMAGE}; {fill}"));
    await_finding(&cluster, 0, &["store_disk_full", "voter h2", "does not survive"]);

    // etcd can now give its verdict, but a new copy would not fit.
    in_store(&cluster, 2, "truncate -s -100M filler");
    await_finding(&cluster, 0, &["store_member_damaged", "free space", "etcd.log on h2"]);
    assert!(!in_store(&cluster, 2, "ls").contains("data.old"));

    in_store(&cluster, 2, "rm filler");
    until!(cluster.json(0, "cluster status")["failures_tolerated"] == 1);
    assert_eq!(in_store(&cluster, 2, "ls data.old-*/member/snap/db").lines().count(), 1);
    // The healthy voters were left alone.
    assert!((0..2).all(|host| !in_store(&cluster, host, "ls").contains("data.old")));
    attach(&cluster, 2);
    cluster.converge("net", 3);
}

#[test]
fn failed_rebuild_leaves_the_healthy_voters_alone() {
    let underlay = Underlay::new(3);
    let mut cluster = managed::form(&underlay);
    until!(cluster.json(0, "cluster status")["failures_tolerated"] == 1);
    let block = "nft 'add table inet f; add chain inet f c { type filter hook input priority 0; }; \
                 add rule inet f c tcp dport 7949 drop'";
    while_down(&mut cluster, 2, &format!("{DAMAGE}; {block}"));
    until!(cluster.cli(0, "cluster status").stdout.contains("h2 is only a client"));
    until!(cluster.cli(0, "check").stdout.contains("only 2 of the 3 hosts can vote"));

    in_store(&cluster, 2, "nft delete table inet f");
    until!(cluster.json(0, "cluster status")["failures_tolerated"] == 1);
    assert!((0..2).all(|host| !in_store(&cluster, host, "ls").contains("data.old")));
}

#[test]
fn only_voter_is_explained_but_never_rebuilt() {
    let underlay = Underlay::new(2);
    let mut cluster = managed::form(&underlay);
    while_down(&mut cluster, 0, "chmod 0 data/member");
    await_finding(&cluster, 1, &["store_member_down", "keeps crashing", "permission denied", "etcd.log on h0"]);

    while_down(&mut cluster, 0, "chmod 700 data/member; mount -t tmpfs -o size=4k none $PWD");
    until!(cluster.ok(1, "cluster status").contains("disk full"));
    for (host, command) in [(0, "status"), (0, "check"), (1, "cluster status")] {
        let printed = cluster.cli(host, command).to_string();
        assert!(printed.contains("full disk"), "{printed}");
        assert!(!printed.contains("recover"), "{printed}");
    }

    while_down(&mut cluster, 0, &format!("umount -l $PWD; cd $PWD; {DAMAGE}"));
    let found = await_finding(&cluster, 1, &["store_member_damaged", "cluster recover"]);
    assert!(!in_store(&cluster, 0, "ls").contains("data.old"));
    cluster.ok(1, &format!("{} --yes", advice::arguments(&found, "trunkline cluster recover")));
    until!(roles(&cluster, 0) == ["h0=learner", "h1=voter"] && cluster.cli(0, "check").success());
}

#[test]
fn summary_names_the_recovery_unless_a_warning_does() {
    let underlay = Underlay::new(1);
    let mut cluster = managed::form(&underlay);
    let await_summary = |cluster: &Cluster<'_>, warning: &str| {
        testkit::wait_for(&format!("a warning about {warning}"), || {
            let status = cluster.json(0, "cluster status");
            let has_warned = status["quorum"] == false && status["warnings"].to_string().contains(warning);
            has_warned.then(|| status["summary"].to_string())
        })
    };

    while_down(&mut cluster, 0, "chmod 0 data/member");
    let summary = await_summary(&cluster, "etcd.log on h0");
    assert!(summary.contains("cluster recover"), "{summary}");

    while_down(&mut cluster, 0, &format!("chmod 700 data/member; {DAMAGE}"));
    let summary = await_summary(&cluster, "cluster recover");
    assert!(!summary.contains("cluster recover"), "{summary}");
}
