//! Tests of encrypted overlays: peers, keys, the cluster's default, and store failures.

use kernel::{Kernel, SandboxPath, WireguardLink};
use model::ErrorCode;
use plan::PeerEntry;
use plan::wireguard::Device;
use serde_json::{Value, json};
use store::Txn;
use testkit::until;

use crate::assert_error;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;

const ENCRYPTED: &[(&str, &str)] = &[("encrypted", "")];

fn link(host: &TestHost) -> WireguardLink {
    let tunnel = host.engine().encryption().view().tunnel.unwrap();
    let namespace = SandboxPath { id: host.kernel.namespace(&tunnel.netns).unwrap(), path: tunnel.netns };
    WireguardLink { namespace, name: tunnel.interface.parse().unwrap(), userspace: false }
}

pub(crate) fn device(host: &TestHost) -> Device {
    host.kernel.wireguard(&link(host)).unwrap()
}

/// Returns the last byte of each peer's underlay address: 11 for the first host, and so on.
fn peers(host: &TestHost) -> Vec<String> {
    let endpoints = device(host).peers.into_values().map(|peer| peer.endpoint.unwrap().ip().to_string());
    let mut peers: Vec<_> = endpoints.map(|address| address.replace("192.168.56.", "")).collect();
    peers.sort();
    peers
}

/// Creates two hosts that are peers on the encrypted overlay `n`.
fn pair() -> Cluster {
    let cluster = Cluster::new(2);
    cluster.overlay("n", &["10.9.0.0/24"], ENCRYPTED);
    for (host, name) in cluster.hosts.iter().zip(["c0", "c1"]) {
        host.attach("n", name).unwrap();
    }
    until!(peers(&cluster.hosts[0]) == ["12"] && peers(&cluster.hosts[1]) == ["11"]);
    cluster
}

#[test]
fn tunnel_returns_with_its_key_if_the_key_file_cannot_be_written() {
    let cluster = pair();
    let host = &cluster.hosts[0];
    let key = device(host).private_key;
    host.detach("n", "c0").unwrap();
    std::fs::create_dir(host.run_dir.path().join(".wireguard.key.new")).unwrap();

    host.attach("n", "c0").unwrap();
    assert_eq!(device(host).private_key, key);
    until!(peers(host) == ["12"]);
}

#[test]
fn only_hosts_that_share_an_encrypted_overlay_are_peers() {
    let cluster = Cluster::new(3);
    let [h0, h1, h2] = &cluster.hosts[..] else { panic!() };
    cluster.overlay("a", &["10.1.0.0/24"], ENCRYPTED);
    cluster.overlay("b", &["10.2.0.0/24"], &[("secure", "yes")]);
    cluster.overlay("plain", &["10.3.0.0/24"], &[]);
    let attachments = [(h1, "plain"), (h2, "plain"), (h0, "a"), (h0, "b"), (h1, "a"), (h2, "b")];
    let name = |host: &TestHost, network| format!("{}-{network}", host.name);
    for (host, network) in attachments {
        host.attach(network, &name(host, network)).unwrap();
    }
    until!(peers(h0) == ["12", "13"] && peers(h1) == ["11"] && peers(h2) == ["11"]);
    // The VXLAN device knows only tunnel addresses.
    let remote = h1.engine().encryption().view().tunnel.unwrap().address.to_string();
    let entries = || format!("{:?}", h0.peers("a").unwrap().into_iter().collect::<Vec<PeerEntry>>());
    until!(entries().contains(&remote));
    assert!(!entries().contains("192.168.56."), "{}", entries());

    h0.detach("b", &name(h0, "b")).unwrap();
    until!(peers(h0) == ["12"] && peers(h2).is_empty());
    for (host, network) in attachments.into_iter().filter(|(host, network)| (&host.name, *network) != (&h0.name, "b")) {
        host.detach(network, &name(host, network)).unwrap();
    }
    for network in ["a", "b", "plain"] {
        until!(h0.engine().remove_network(network).is_ok());
    }
    cluster.assert_no_leaks();
}

#[test]
fn default_applies_only_to_new_overlays_without_the_option() {
    let cluster = Cluster::new(2);
    let [first, second] = [0, 1].map(|n| cluster.hosts[n].engine());
    let before = spec("overlay", "before", &["10.1.0.0/24"], &[]);
    first.create_network(&before).unwrap();
    first.encryption().set_default(true).unwrap();
    let after = spec("overlay", "after", &["10.2.0.0/24"], &[]);
    second.create_network(&after).unwrap();
    second.create_network(&spec("overlay", "off", &["10.3.0.0/24"], &[("encrypted", "false")])).unwrap();
    second.create_network(&spec("macvlan", "lan", &["10.4.0.0/24"], &[("parent", "eth0")])).unwrap();
    cluster.await_sync();
    let is_encrypted =
        |name| serde_json::to_string(&second.network(name).unwrap()).unwrap().contains("encrypted\":true");
    assert_eq!(["before", "after", "off", "lan"].map(is_encrypted), [false, true, false, false]);

    for network in ["before", "off"] {
        for host in &cluster.hosts {
            drop(host.attach(network, "sandbox").unwrap());
        }
    }
    cluster.await_sync();
    let mut warnings = cluster.hosts[0].findings();
    warnings.retain(|finding| finding.contains("overlay_not_encrypted"));
    assert!(matches!(&warnings[..], [only] if only.starts_with("network before:")), "{warnings:?}");

    // Joining without the option accepts the network as it is, whatever the default is now.
    second.define_network("before", &before).unwrap();
    first.encryption().set_default(false).unwrap();
    second.define_network("after", &after).unwrap();
    assert!(is_encrypted("after"));
    let error = second.define_network("before", &spec("overlay", "before", &["10.1.0.0/24"], ENCRYPTED)).unwrap_err();
    assert!(error.to_string().contains("it is not encrypted"), "{error}");
}

#[test]
fn lost_records_are_restored_and_peers_stay() {
    let cluster = pair();
    cluster.hosts[0].engine().encryption().set_default(true).unwrap();
    cluster.await_sync();
    let records = || cluster.server.keys().into_iter().filter(|key| key.starts_with("encryption/")).count();
    let before = device(&cluster.hosts[0]);
    cluster.server.delete(&["encryption/"]);
    until!(records() == 3);
    assert_eq!(device(&cluster.hosts[0]), before);
}

#[test]
fn tunnel_is_rebuilt_from_the_cache_during_an_outage() {
    let cluster = pair();
    let host = &cluster.hosts[0];
    let link = link(host);
    let before = device(host);
    host.disconnect_store();
    assert_error(&host.engine().encryption().rotate_key(false).unwrap_err(), ErrorCode::StoreUnreachable, &[]);
    host.stop();
    host.kernel.remove_link(&link.namespace.id, link.name.as_str());
    host.start();
    until!(host.kernel.wireguard(&link).is_ok_and(|device| device == before));
}

#[test]
fn rotation_is_rejected_while_a_peer_cannot_follow() {
    let cluster = pair();
    let [h0, h1] = &cluster.hosts[..] else { panic!() };
    let old = device(h1).peers;
    // The host still responds, so its containers are running.
    h0.kernel.set_answering(h1.vtep, true);
    h1.stop();
    h1.end_lease();
    until!(h0.engine().hosts().iter().any(|host| host.status != model::view::HostState::Alive));
    let error = h0.engine().encryption().rotate_key(false).unwrap_err();
    assert_error(&error, ErrorCode::RotationRejected, &["host2", "--force"]);
    h0.engine().encryption().rotate_key(true).unwrap();
    h1.start();
    until!(h1.engine().encryption().view().tunnel.is_some());
    until!(device(h1).peers.keys().ne(old.keys()) && peers(h1) == ["11"]);
}

#[test]
fn missing_kernel_module_is_explained_and_changes_nothing() {
    let cluster = Cluster::new(2);
    let host = &cluster.hosts[1];
    host.kernel.set_unsupported("wireguard");
    host.kernel.set_unsupported("wireguard-go");
    let hints = ["host2", "modprobe wireguard", "wireguard-go"];
    let error = host.engine().create_network(&spec("overlay", "n", &["10.9.0.0/24"], ENCRYPTED)).unwrap_err();
    assert_error(&error, ErrorCode::KernelModuleMissing, &hints);
    cluster.overlay("n", &["10.9.0.0/24"], ENCRYPTED);
    assert_error(&host.attach("n", "c").unwrap_err(), ErrorCode::KernelModuleMissing, &hints);
    assert_eq!(host.namespaces(), 0);
    until!(cluster.hosts[0].engine().remove_network("n").is_ok());
    cluster.assert_no_leaks();
}

#[test]
fn wireguard_go_replaces_a_missing_module_with_a_warning() {
    let cluster = Cluster::new(2);
    cluster.hosts[1].kernel.set_unsupported("wireguard");
    cluster.overlay("n", &["10.9.0.0/24"], ENCRYPTED);

    for (host, expected) in cluster.hosts.iter().zip([vec![], vec![model::FindingCode::WireguardUserspace]]) {
        host.attach("n", &host.name).unwrap();
        assert_eq!(Vec::from_iter(host.engine().warnings().iter().map(|warning| warning.code)), expected);
    }
}

/// Returns the key and value of the first record under `prefix` that contains `text`.
fn record(cluster: &Cluster, prefix: &str, text: &str) -> (String, Value) {
    let entries = cluster.server.store().list(prefix).unwrap().0;
    let entry = entries.into_iter().find(|entry| String::from_utf8_lossy(&entry.value).contains(text)).unwrap();
    (entry.key, serde_json::from_slice(&entry.value).unwrap())
}

fn commit(cluster: &Cluster, txn: Txn) {
    cluster.server.store().commit(txn).unwrap();
    cluster.await_sync_of(&cluster.hosts[..1]);
}

#[test]
fn removal_ends_access_whatever_the_host_wrote() {
    for attack in ["endpoint", "network", "host access", "registration", "known host", "all host records"] {
        let cluster = pair();
        let [good, bad] = &cluster.hosts[..] else { panic!() };
        let id = bad.engine().hosts().into_iter().find(|host| host.this).unwrap().id;
        let (endpoint, _) = record(&cluster, "endpoint/", id.as_str());
        let (network, stored) = record(&cluster, "network/", "10.9.0.0");
        let ((known, host), registration) = (record(&cluster, "known-host/", id.as_str()), format!("host/{id}/"));
        // A host that counts as failed would lose its access without being removed.
        good.kernel.set_answering(bad.vtep, true);
        bad.stop();
        // Without a lease, the host stays alive.
        commit(&cluster, Txn::new().put(&registration, host.to_string()));
        let write = match attack {
            "endpoint" => Txn::new().put(endpoint, "garbage"),
            "network" => Txn::new().put(network, "garbage"),
            "host access" => Txn::new().put(format!("host-access/{}/{id}/", stored["id"].as_str().unwrap()), "garbage"),
            "known host" => Txn::new().delete(known),
            "all host records" => Txn::new().delete(known).delete(&registration),
            _ => Txn::new().put("other/", ""),
        };
        commit(&cluster, write);
        if attack != "registration" {
            commit(&cluster, Txn::new().delete(registration));
        }
        assert!(good.engine().remaining_access(&id).unwrap().contains(&"WireGuard"), "{attack}");
        let is_hidden = good.engine().suspect_records(None).unwrap().concat().contains(&format!("--force {id}"));
        assert_eq!(is_hidden, attack == "all host records");

        // A third host removes it, so the first has only the store to go by.
        let operator = TestHost::named("operator", 3, &cluster.server);
        operator.engine().force_remove_host(id.as_str()).unwrap();
        until(attack, || good.engine().remaining_access(&id).unwrap().is_empty());
        assert!(peers(good).is_empty(), "{attack}");
        good.engine().gc(false).unwrap();
        good.restart();
        assert!(good.engine().remaining_access(&id).unwrap().is_empty(), "{attack}");
    }
}

#[test]
fn weakened_network_is_reported_and_never_used() {
    for (field, value, is_loaded) in [
        ("encrypted", json!(false), false),
        ("internal", json!(false), false),
        ("routers", json!(["10.9.0.0/24"]), true),
    ] {
        let cluster = Cluster::new(1);
        let host = &cluster.hosts[0];
        let internal = model::NetworkSpec { internal: true, ..spec("overlay", "n", &["10.9.0.0/24"], ENCRYPTED) };
        host.engine().create_network(&internal).unwrap();
        host.attach("n", "c0").unwrap();
        let (key, original) = record(&cluster, "network/", "10.9.0.0");
        let mut weakened = original.clone();
        weakened["settings"][field] = value;
        commit(&cluster, Txn::new().put(&key, weakened.to_string()));

        let late = TestHost::named("late", 2, &cluster.server);
        assert_eq!(late.has_network("n"), is_loaded, "{field}");
        assert!(host.findings().concat().contains(&key), "{field}");
        assert!(host.engine().suspect_records(None).unwrap().concat().contains(&key), "{field}");
        host.engine().gc(false).unwrap();
        assert_eq!(record(&cluster, "network/", "10.9.0.0").1["settings"], original["settings"]);
        until!(late.has_network("n") && !host.findings().concat().contains(&key));
    }
}
