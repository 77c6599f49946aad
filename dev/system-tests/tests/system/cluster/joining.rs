//! Creating, joining and leaving a cluster, and what happens when that fails.

use testkit::until;

use super::{attach, filter_input, reach, token_in};
use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay, assert_no_packet_loss};
use crate::fixtures::managed::{self, etcd_pid, roles};

fn mode(cluster: &Cluster<'_>, host: usize) -> serde_json::Value {
    cluster.json(host, "cluster status")["mode"].clone()
}

#[test]
fn networks_and_containers_survive_init_join_and_leave() {
    let underlay = Underlay::new(2);
    let mut cluster = managed::standalone(&underlay, &[]);
    let lan = "network create -o parent=eth0 -o host_access=true --subnet 192.168.56.0/24 --ip-range 192.168.56.128/25";
    cluster.ok(0, &format!("{lan} lan"));
    cluster.ok(0, "run -d --net lan --ip 192.168.56.200 --name a sleep 3600");
    cluster.ok(1, "network create -o parent=eth0 --subnet 10.8.0.0/24 other");
    cluster.ok(1, "run -d --net other --ip 10.8.0.2 --name b sleep 3600");
    cluster.ok(1, "network create -d overlay --internal --subnet 10.7.0.0/24 early");
    cluster.ok(1, "run -d --net early --ip 10.7.0.2 --name e sleep 3600");
    let ping = cluster.ping(0, "a", "192.168.56.5", 3600);

    let printed = cluster.ok(0, "cluster init");
    let command = printed.lines().find_map(|line| line.trim().strip_prefix("trunkline ")).unwrap();
    assert!(cluster.ok(1, command).starts_with("Joined the cluster as a learner."));
    assert_eq!(roles(&cluster, 0), ["h0=voter", "h1=learner"]);
    cluster.assert_fails(1, "run --rm --net lan --ip 192.168.56.200 true", &["address_in_use"]);
    cluster.assert_fails(0, "run --rm --net other --ip 10.8.0.2 true", &["address_in_use"]);
    cluster.ok(0, "run --rm --net other ping -c 1 -W 60 10.8.0.2");
    until!(cluster.cli(0, "run --rm --net early ping -c 1 -W 2 10.7.0.2").success());
    managed::add_net(&cluster);
    reach(&cluster, 1, "c1", "10.9.0.10");

    // etcd is unprivileged, outlives the daemon, and is restarted by it.
    let pid = etcd_pid(&cluster.daemons[0]).unwrap();
    let status = std::fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero())).unwrap();
    assert!(status.contains("CapEff:\t0000000000000000"), "{status}");
    assert!(!status.contains("Uid:\t0"), "{status}");
    assert!(status.contains("NoNewPrivs:\t1"), "{status}");
    cluster.daemons[0].restart().unwrap();
    assert_eq!(etcd_pid(&cluster.daemons[0]), Some(pid));
    managed::kill_etcd(&cluster, 0);
    attach(&cluster, 1);

    // The only voter hands the store over to the learner.
    let left = cluster.cli(0, "cluster leave");
    assert!(left.success(), "{left}");
    assert!(left.stderr.contains("overlays no longer reach"), "{left}");
    assert_eq!((mode(&cluster, 0), roles(&cluster, 1)), ("standalone".into(), vec!["h1=voter".to_owned()]));
    assert!(etcd_pid(&cluster.daemons[0]).is_none());
    assert!(!cluster.daemons[0].state_dir().join("cluster").exists());
    cluster.assert_fails(0, "run --rm --net lan --ip 192.168.56.200 true", &["address_in_use"]);
    cluster.ok(0, "run --rm --net net ping -c 1 -W 60 10.9.0.10");
    until!(cluster.cli(0, "check").success());
    attach(&cluster, 1);

    // It can return with the same networks and containers.
    cluster.ok(0, &format!("cluster join {}", cluster.ok(1, "cluster token -q")));
    cluster.converge("net", 2);
    reach(&cluster, 1, "c1", "10.9.0.10");
    assert_no_packet_loss(ping);
}

#[test]
fn rejected_join_changes_nothing_and_keeps_the_token() {
    let underlay = Underlay::new(3);
    let mut cluster = managed::standalone(&underlay, &[]);
    let error = cluster.assert_fails(0, "cluster token", &["cluster_state", "not in a cluster"]);
    let token = token_in(&advice::run(&cluster.daemons[0], &error, "cluster init"));
    let join = format!("cluster join {token}");
    cluster.ok(0, "network create -o parent=eth0 --subnet 10.8.0.0/24 lan");

    let altered = |at: usize| {
        format!("cluster join {}{}{}", &token[..at], if &token[at..=at] == "A" { "B" } else { "A" }, &token[at + 1..])
    };
    cluster.assert_fails(1, &join[..40], &["invalid_token", "malformed"]);
    cluster.assert_fails(1, &altered(10), &["invalid_token", "another cluster"]);
    cluster.assert_fails(1, &altered(60), &["invalid_token", "not known"]);
    let brief = cluster.json(0, "cluster token --ttl 1s");
    until!(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis() > brief["expires"].as_u64().unwrap().into());
    cluster.assert_fails(
        1,
        &format!("cluster join {}", brief["token"].as_str().unwrap()),
        &["invalid_token", "expired"],
    );
    for port in ["7947", "7948"] {
        filter_input(&cluster, 0, &format!("iifname eth0 tcp dport {port} reject with tcp reset"));
        cluster.assert_fails(1, &join, &["cluster_unreachable", port]);
        underlay.hosts[0].run("nft", ["delete table inet test"]).unwrap();
    }
    for (name, subnet, reason) in [("lan", "10.7.0.0/24", "named lan"), ("wide", "10.8.0.0/16", "overlaps")] {
        cluster.ok(1, &format!("network create -o parent=eth0 --subnet {subnet} {name}"));
        cluster.assert_fails(1, &join, &["store_conflict", reason]);
        cluster.ok(1, &format!("network rm {name}"));
    }
    cluster.daemons[2] = testkit::TestDaemon::start_with(&underlay.hosts[2], &["--host-name", "h0"]).unwrap();
    cluster.assert_fails(2, &join, &["host_exists", "named h0"]);
    assert_eq!((mode(&cluster, 1), roles(&cluster, 0)), ("standalone".into(), vec!["h0=voter".to_owned()]));

    let output = cluster.daemons[1].shell(&format!("echo {token} | trunkline cluster join")).unwrap();
    assert!(output.success(), "{output}");
    let error = cluster.assert_fails(2, &join, &["invalid_token", "already been used"]);
    // With a new token, only the host's name is still wrong.
    let new = token_in(&advice::run(&cluster.daemons[0], &error, "cluster token"));
    cluster.assert_fails(2, &format!("cluster join {new}"), &["host_exists"]);
    assert!(cluster.daemons.iter().all(|daemon| !daemon.log().contains(&token[50..70])));
}

#[test]
fn missing_etcd_is_reported_and_a_client_needs_none() {
    let underlay = Underlay::new(2);
    let cluster = managed::standalone(&underlay, &[]);
    // Each host has its own mount namespace.
    underlay.hosts[1].run("sh", ["-c", "for etcd in $(which -a etcd); do mount --bind /dev/null $etcd; done"]).unwrap();
    cluster.assert_fails(1, "cluster init", &["etcd_failed", "etcd-server"]);
    let token = cluster.ok(0, "cluster init -q");
    let error = cluster.assert_fails(1, &format!("cluster join {token}"), &["etcd_failed"]);
    let invitation = advice::run(&cluster.daemons[0], &error, "--client-only");
    cluster.ok(1, &format!("cluster join {}", token_in(&invitation)));
    assert_eq!(roles(&cluster, 1), ["h0=voter", "h1=client"]);
    cluster.assert_fails(0, "cluster leave", &["no other host", "--force"]);
    cluster.ok(1, "cluster leave");
    // The last host keeps the cluster's networks.
    until!(cluster.cli(0, "network create -o parent=eth0 --subnet 10.8.0.0/24 lan").success());
    cluster.ok(0, "cluster leave");
    assert_eq!(mode(&cluster, 0), "standalone");
    cluster.ok(0, "run --rm --net lan true");
}

#[test]
fn interrupted_join_is_rolled_back_or_completed() {
    let underlay = Underlay::new(2);
    let mut cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, "cluster init");
    let join = format!("cluster join {}", cluster.ok(0, "cluster token -q --client-only"));
    cluster.ok(1, "network create -o parent=eth0 --subnet 10.8.0.0/24 lan");
    cluster.ok(1, "run -d --net lan --ip 10.8.0.2 --name b sleep 3600");
    // The member cannot connect to etcd for a client, so the join fails after the token has been used.
    filter_input(&cluster, 0, "tcp dport 7948 tcp flags == syn reject with tcp reset");
    cluster.assert_fails(1, &join, &["store_unreachable"]);
    assert_eq!(mode(&cluster, 1), "standalone");
    let mut kept = std::fs::read_dir(cluster.daemons[1].state_dir().join("cluster")).unwrap().flatten();
    assert!(kept.any(|file| file.file_name().to_string_lossy().starts_with("state.json.old-")));
    cluster.ok(1, "run --rm --net lan ping -c 1 -W 60 10.8.0.2");

    // The same host can use the token again. This time its daemon crashes, and finishes the join when it restarts.
    let mut command = underlay.hosts[1].spawn(cluster.daemons[1].cli_command(join.split(' '))).unwrap();
    until!(cluster.daemons[1].state_dir().join("cluster/state.json").exists());
    cluster.daemons[1].kill9().unwrap();
    command.kill().and_then(|()| command.wait()).unwrap();
    underlay.hosts[0].run("nft", ["delete table inet test"]).unwrap();
    cluster.daemons[1].launch().unwrap();
    assert_eq!(roles(&cluster, 1), ["h0=voter", "h1=client"]);
    cluster.wait_for_network(0, "lan");
    cluster.assert_fails(0, "run --rm --net lan --ip 10.8.0.2 true", &["address_in_use"]);
}

#[test]
fn external_store_has_a_status_but_cannot_be_managed() {
    let underlay = Underlay::new(1);
    let etcd = underlay.etcd(1);
    let cluster = Cluster::start(&underlay, &etcd);
    until!(roles(&cluster, 0) == ["h0=client"]);
    assert_eq!(mode(&cluster, 0), "external");
    for command in ["init", "token", "leave", "recover --yes"] {
        cluster.assert_fails(0, &format!("cluster {command}"), &["cluster_state", "external store"]);
    }
}

#[test]
fn init_and_join_refuse_an_overlay_that_is_unencrypted_by_accident() {
    let underlay = Underlay::new(2);
    let cluster = managed::encrypting(&underlay, &[]);
    cluster.ok(0, "network create -d overlay --subnet 10.1.0.0/24 first");
    cluster.ok(1, "network create -d overlay --subnet 10.2.0.0/24 second");
    cluster.ok(1, "network create -d overlay --subnet 10.3.0.0/24 -o encrypted=false chosen");

    cluster.assert_fails(0, "cluster init", &["cluster_state", "cleartext: first [", "--encrypted=false"]);
    cluster.ok(0, "cluster update --encrypted=false");
    cluster.assert_fails(0, "cluster init --encrypted", &["cleartext: first ["]);
    let init = cluster.cli(0, "cluster init");
    assert!(init.stderr.contains("this host had that turned off"), "{init}");

    // A cluster can start to encrypt later, which only warns.
    let update = cluster.cli(0, "cluster update --encrypted");
    assert!(update.stderr.contains("overlay first is not encrypted"), "{update}");
    let join = format!("cluster join {}", token_in(&init.stdout));
    let error = cluster.assert_fails(1, &join, &["cluster_state", "cleartext: second ["]);
    assert_eq!((mode(&cluster, 1), roles(&cluster, 0)), ("standalone".into(), vec!["h0=voter".to_owned()]));
    advice::run(&cluster.daemons[1], &error, "network rm");
    cluster.ok(1, &join);

    for host in 0..2 {
        cluster.ok(host, &format!("run -d --name app{host} --net first sleep 1000"));
    }
    until!(cluster.cli(0, "status").stdout.contains("overlay_not_encrypted"));
    cluster.ok(1, "cluster leave");
    managed::join(&cluster, 1);
}

#[test]
fn repeated_init_and_join_succeed_unless_a_flag_asks_for_a_change() {
    let underlay = Underlay::new(2);
    let cluster = managed::encrypting(&underlay, &[]);
    cluster.ok(0, "network create -d overlay --subnet 10.1.0.0/24 plain");
    let init = "cluster init --encrypted=false --advertise eth0 --cert-expiry 30d";
    let join = format!("cluster join {}", token_in(&cluster.ok(0, init)));
    cluster.ok(1, &join);
    let pid = etcd_pid(&cluster.daemons[0]);

    for (host, line) in [(0, init), (0, "cluster init"), (1, "cluster init")] {
        let output = cluster.cli(host, line);
        assert!(output.success() && output.stdout.contains("nothing needs to be done"), "{output}");
        assert!(!output.to_string().contains("leave"), "{output}");
    }
    assert_eq!((cluster.ok(0, "cluster token ls -q"), etcd_pid(&cluster.daemons[0])), (String::new(), pid));
    assert!(cluster.ok(0, "cluster init -q").starts_with("tl1-"));
    cluster.ok(1, &join);
    assert_eq!(roles(&cluster, 0), ["h0=voter", "h1=learner"]);

    underlay.hosts[0].add_address("eth0", "192.168.56.99/24").unwrap();
    cluster.assert_fails(0, "cluster init --advertise 192.168.56.99", &["cluster_state", "omit --advertise"]);
    cluster.assert_fails(0, "cluster init --cert-expiry 1d", &["cluster_state", "omit --cert-expiry"]);
    let error = cluster.assert_fails(0, "cluster init --encrypted", &["cluster_state"]);
    advice::follow(&cluster.daemons[0], &error);
    cluster.ok(0, "cluster init --encrypted");
}
