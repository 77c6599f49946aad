//! The defenses of a managed cluster. See `design/managed-cluster.md`.

use std::io::{Read, Write};
use std::net::TcpStream;

use store::{Error, Txn};
use testkit::until;

use super::{attach, client_store, etcdctl, last_removal, request, state, voter_and_client};
use crate::fixtures::advice;
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::managed::{self, roles};

#[test]
fn removal_closes_connections_and_revokes_every_certificate() {
    let underlay = Underlay::new(2);
    let cluster = voter_and_client(&underlay, "cluster init --cert-expiry 1m");
    let live = cluster.daemons[1].state_dir().join("cluster");
    let stolen = client_store(&cluster, 1);
    let first = std::fs::read(live.join("host.pem")).unwrap();
    until!(std::fs::read(live.join("host.pem")).unwrap() != first);
    let renewed = client_store(&cluster, 1);

    let mut watch = renewed.watch("secret/", None).unwrap();
    super::put(&cluster, 0, "secret/", "before");
    watch.recv().unwrap();
    let etcd = managed::etcd_pid(&cluster.daemons[0]);
    cluster.ok(0, "cluster remove h1");
    assert_eq!(managed::etcd_pid(&cluster.daemons[0]), etcd, "removing a client does not restart etcd");

    super::put(&cluster, 0, "secret/", "after");
    assert!(renewed.get("x").is_err());
    assert!(stolen.get("x").is_err());
    assert!(request(&cluster, Some(&live), r#"{"renew": ""}"#).contains("host_removed"));
    until!(cluster.ok(1, "cluster status").contains("was removed"));
    assert_eq!(watch.try_recv(), Ok(None), "an open watch outlived the removal");
    assert_eq!(cluster.json(0, "host ls").as_array().unwrap().len(), 1);
}

#[test]
fn hostile_host_cannot_evade_its_removal() {
    let underlay = Underlay::new(3);
    let mut cluster = voter_and_client(&underlay, "cluster init");
    cluster.ok(2, &format!("cluster join {}", cluster.ok(0, "cluster token -q --client-only")));
    // Without its records, the engine does not know h1.
    let id = cluster.json(0, "cluster status")["hosts"][1]["id"].clone();
    let before = last_removal(&cluster);
    cluster.daemons[1].kill9().unwrap();
    for kind in ["host", "known-host"] {
        assert!(etcdctl(&cluster, 0, &format!("del trunkline/v1/{kind}/{}/", id.as_str().unwrap())).success());
    }
    cluster.ok(0, "cluster remove h1");
    let after = last_removal(&cluster);
    assert_ne!(after, before);
    assert_eq!(super::get(&cluster, "gossip-key/"), "");

    // A removal must not depend on the store, which a member can disable.
    for command in ["user add root --no-password", "auth enable"] {
        assert!(etcdctl(&cluster, 0, command).success(), "{command}");
    }
    assert!(!etcdctl(&cluster, 0, "get x").success());
    let mut removal = underlay.hosts[0].spawn(cluster.daemons[0].cli_command(["cluster", "remove", "h2"])).unwrap();
    until!(cluster.ok(2, "cluster status").contains("was removed"));
    removal.kill().and_then(|()| removal.wait()).unwrap();
    cluster.daemons[0].kill9().unwrap();
    cluster.daemons[0].launch().unwrap();
    cluster.ok(0, "cluster recover --yes");
    until!(etcdctl(&cluster, 0, "get x").success());
    assert!(client_store(&cluster, 2).get("x").is_err());
    // The interrupted removal is completed.
    until!(last_removal(&cluster) != after && cluster.json(0, "host ls").as_array().unwrap().len() == 1);
}

#[test]
fn client_cannot_forge_or_erase_the_records_that_grant_access() {
    let underlay = Underlay::new(2);
    let cluster = voter_and_client(&underlay, "cluster init");
    let state = std::fs::read_to_string(cluster.daemons[1].state_dir().join("cluster/state.json")).unwrap();
    assert_eq!(state.matches("BEGIN PRIVATE KEY").count(), 1, "a client has only its own key");
    let token = cluster.ok(0, "cluster token -q");
    let everything = etcdctl(&cluster, 0, "get --prefix trunkline/").stdout;
    assert!(everything.contains("cluster/token/"));
    assert!(!everything.contains("PRIVATE KEY"));
    assert!(!everything.contains(&token[50..70]));
    assert_eq!(client_store(&cluster, 1).list("cluster/token/").unwrap().0, []);

    let voter = etcdctl(&cluster, 0, "member list").stdout.split(',').next().unwrap().to_owned();
    for attack in [
        "del --prefix trunkline/v1/cluster/host/",
        "put trunkline/v1/cluster/directory/ forged",
        &format!("member update {voter} --peer-urls http://192.168.56.12:2380"),
        "member add intruder --learner --peer-urls https://192.168.56.12:7949",
    ] {
        assert!(!etcdctl(&cluster, 1, attack).success(), "{attack}");
        // The members also undo it, in case it succeeds.
        assert!(etcdctl(&cluster, 0, attack).success(), "{attack}");
    }
    until!(!etcdctl(&cluster, 0, "member list").stdout.contains("192.168.56.12"));
    until!(!etcdctl(&cluster, 0, "get trunkline/v1/cluster/directory/").stdout.contains("forged"));
    until!(
        etcdctl(&cluster, 0, "get --prefix trunkline/v1/cluster/host/ --keys-only").stdout.matches("/host/").count()
            == 2
    );
    assert_eq!(roles(&cluster, 1), ["h0=voter", "h1=client"]);

    // A host certificate is valid on neither of etcd's ports, even from an address that the firewall admits.
    let identity = cluster.daemons[1].state_dir().join("cluster/host.pem").display().to_string();
    let curl = |url: &str, extra: &[&str]| {
        underlay.hosts[0].output("curl", [&["-ksf", url], extra].concat()).unwrap().success()
    };
    let member = cluster.daemons[0].state_dir().join("cluster/host.pem").display().to_string();
    assert!(curl("https://192.168.56.11:7948/version", &["--cert", &member]));
    assert!(!curl("https://192.168.56.11:7948/version", &["--cert", &identity]));
    assert!(!curl("https://192.168.56.11:7949/version", &["--cert", &identity]));
    assert!(!curl("https://192.168.56.11:7948/version", &[]));
}

#[test]
fn client_changes_only_its_own_networks_and_containers() {
    let underlay = Underlay::new(2);
    let mut cluster = managed::standalone(&underlay, &[]);
    cluster.ok(1, "network create -d overlay --subnet 10.8.0.0/24 own");
    cluster.ok(1, "run -d --net own --name old sleep 3600");
    cluster.ok(0, "cluster init");
    cluster.ok(1, &format!("cluster join {}", cluster.ok(0, "cluster token -q --client-only")));
    cluster.ok(0, "network create -d overlay --internal --subnet 10.9.0.0/24 net");
    attach(&cluster, 1);
    for command in ["network rm net", "network update --label a=b net", "cluster update --encrypted=false"] {
        cluster.assert_fails(1, command, &["permission_denied", "on a voter or learner"]);
    }
    let store = client_store(&cluster, 1);
    for prefix in ["endpoint", "claim", "network", "policy", "removed-host", "last-removal", "cluster/coordinator"] {
        let outcome = store.commit(Txn::new().put(format!("{prefix}/"), "x"));
        assert!(matches!(outcome, Err(Error::Denied(_))), "{prefix}: {outcome:?}");
    }
    // Its own records must be valid, and it cannot publish a WireGuard key for another host.
    let wireguard = format!(r#"{{"public_key": "{}E=", "endpoint": null}}"#, "B".repeat(42));
    for (prefix, host, value) in [("known-host", 1, "x"), ("encryption/host", 0, &wireguard)] {
        let key = format!("{prefix}/{}/", state(&cluster, host)["host"]["value"]["id"].as_str().unwrap());
        assert!(matches!(store.commit(Txn::new().put(&key, value)), Err(Error::Denied(_))), "{key}");
    }
    cluster.ok(1, "network update --label a=b own");
    cluster.ok(0, "run -d --net own --name guest sleep 3600");
    cluster.assert_fails(1, "network update --label a=c own", &["permission_denied"]);
    cluster.ok(0, "rm -f guest");
    cluster.ok(1, "rm -f old");
    cluster.ok(1, "network rm own");

    // Without the member's daemon, the client can use only the addresses that it holds.
    cluster.ok(1, "run -d --net net --ip 10.9.0.50 --name c1 sleep 3600");
    cluster.ok(1, "stop c1");
    cluster.daemons[0].kill9().unwrap();
    cluster.daemons[1].kill9().unwrap();
    cluster.daemons[1].launch().unwrap();
    cluster.ok(1, "run -d --net net --ip 10.9.0.50 --name c2 sleep 3600");
    assert!(cluster.cli(1, "check --format json").stdout.contains("store_member_down"));
    cluster.daemons[0].launch().unwrap();
    until!(cluster.cli(1, "run --rm --net net --ip 10.9.0.51 true").success());
    until!(cluster.cli(1, "check").success());
}

#[test]
fn unknown_hosts_and_unprivileged_users_get_nothing() {
    let underlay = Underlay::new(2);
    let cluster = managed::standalone(&underlay, &[]);
    cluster.ok(0, "cluster init");
    for body in [r#""locate""#, r#""leave""#, r#"{"renew": ""}"#] {
        assert!(request(&cluster, None, body).contains("permission_denied"), "{body}");
    }
    // A user who holds connections open, or sends garbage, does not keep out even the daemon of the same host.
    let connect = || underlay.hosts[1].enter(|| TcpStream::connect("192.168.56.11:7947").unwrap()).unwrap();
    let mut idle: Vec<TcpStream> = (0..200).map(|_| connect()).collect();
    let _ = idle[0].write_all(&[0xff; 100_000]);
    cluster.ok(1, &format!("cluster join {}", cluster.ok(0, "cluster token -q --client-only")));
    assert_eq!(idle[1].read(&mut [0]).unwrap(), 0, "an idle connection is closed");

    let socket = cluster.daemons[0].socket().display().to_string();
    let open_up = format!("chmod 666 {socket} && chmod a+x $(dirname {socket})/..");
    assert!(cluster.daemons[0].shell(&open_up).unwrap().success());
    let as_user = |path: &str| {
        let curl = format!("curl -s -o /dev/null -w '%{{http_code}}' --unix-socket {socket} http://daemon/v1/{path}");
        cluster.daemons[0].shell(&format!("setpriv --reuid 12345 --clear-groups {curl}")).unwrap().stdout
    };
    assert_eq!(["hosts", "cluster/backup", "cluster/tokens -d {}"].map(as_user), ["200", "403", "403"]);
    assert_eq!(["cluster/tokens", "cluster/tokens/0 -X DELETE"].map(as_user), ["403", "403"]);
}

#[test]
fn member_cannot_open_the_services_of_a_client_with_host_access() {
    let underlay = Underlay::new(3);
    let mut cluster = voter_and_client(&underlay, "cluster init");
    cluster.ok(0, "network create -d overlay -o host_access=true --subnet 10.50.0.0/24 trap");
    let has_joined = |host: usize| underlay.hosts[host].run("ip", ["address"]).unwrap().stdout.contains(" 10.50.0.");

    managed::join(&cluster, 2);
    until!(has_joined(2));
    cluster.ok(1, "run -d --net trap --name app sleep 3600");
    cluster.daemons[1].restart().unwrap();
    until!(cluster.cli(1, "check").success());
    assert!(!has_joined(1));
}

#[test]
fn removal_lists_the_networks_of_a_client() {
    let underlay = Underlay::new(2);
    let cluster = voter_and_client(&underlay, "cluster init");
    cluster.ok(1, "network create -d overlay -o encrypted=false -o host_access=true --subnet 10.50.0.0/24 trap");
    cluster.ok(1, "run -d --net trap --name server sleep 3600");

    let removal = cluster.cli(0, "cluster remove --force h1");
    assert!(!underlay.hosts[0].output("ip", ["route"]).unwrap().stdout.contains("10.50.0."));
    assert_eq!(etcdctl(&cluster, 0, "get --prefix trunkline/v1/claim").stdout.trim(), "");
    advice::run(&cluster.daemons[0], &removal.stderr, "network rm --force trap");
    until!(cluster.ok(0, "network ls -q").is_empty());
}

#[test]
fn host_that_rejects_certificates_is_not_called_unreachable() {
    let underlay = Underlay::new(2);
    let mut cluster = voter_and_client(&underlay, "cluster init");
    let library = crate::fixtures::faketime_library();
    let future = [("LD_PRELOAD", library.to_str().unwrap()), ("FAKETIME", "+5y"), ("DONT_FAKE_MONOTONIC", "1")];
    cluster.daemons[1].stop().unwrap();
    cluster.daemons[1].launch_with_env(&future).unwrap();

    let check = |cluster: &Cluster<'_>, host| cluster.cli(host, "check --format json").stdout;
    until!(check(&cluster, 1).contains("certificate_invalid"));
    until!(check(&cluster, 0).contains("certificate_invalid"));
    let seen_by_voter = check(&cluster, 0);
    for advice in ["unreachable", "cluster remove", "cluster recover"] {
        assert!(!seen_by_voter.contains(advice), "{seen_by_voter}");
    }

    cluster.daemons[1].stop().unwrap();
    cluster.daemons[1].launch().unwrap();
    until!(cluster.cli(0, "check").success() && cluster.cli(1, "check").success());
}
