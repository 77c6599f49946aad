//! Alters each field of each record in the name of a client, and judges the result by the other hosts' kernels.
//!
//! A field gets each value that it has in any other record, so new fields and kinds of record are covered as soon as
//! the scene has them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use kernel::Kernel;
use model::{Endpoint, HostId, Network};
use plan::PeerEntry;
use policy::view::ApplyPolicies;
use serde_json::json;
use store::{Entry, Txn};
use testkit::until;
use trunkline_engine::commit_for;

use super::variants::{Values, kind, parse};
use super::{CHOSEN_MAC, HOST_ACCESS, PLAIN, attach, id, managed_cluster};
use crate::encryption;
use crate::fixture::cluster::{Cluster, TestHost};
use crate::fixture::spec;

const POLICY: &str = "
apiVersion: trunkline/v1
kind: NetworkPolicy
metadata: {name: all}
spec:
  ingress: [{from: [{network: future}, {containerSelector: {matchNames: [plain0, plain1]}}]}]
  egress: [{to: [{internet: {}}]}]
";

/// Addresses that must get no forwarding entry: the gateway, the floating IP, the `via` address, the address of a
/// stopped container, and the MAC addresses of those and of a future container.
const RESERVED_ADDRESSES: [&str; 5] = ["10.9.0.1", "10.9.0.100", "10.8.0.254", "10.9.0.30", "fd00:9::1"];
const RESERVED_MACS: [&str; 4] = ["02:42:0a:09:00:01", "02:42:0a:08:00:fe", "02:42:0a:09:00:1e", "02:42:0a:09:00:63"];

/// A prime, so that the sample does not take the same value for each field.
const SAMPLE_INTERVAL: usize = 23;

struct Scene {
    cluster: Cluster,
    client: HostId,
    records: Vec<Entry>,
    /// The state of each member before the client had networks or containers.
    baseline: Vec<BTreeSet<String>>,
    /// The IP and MAC addresses that are not the client's to take.
    protected: BTreeSet<String>,
    harm: RefCell<Vec<String>>,
}

impl Scene {
    fn new() -> Self {
        let cluster = managed_cluster();
        let client = &cluster.hosts[2];
        client.stop();
        populate_members(&cluster);
        let mut protected: BTreeSet<String> =
            RESERVED_ADDRESSES.into_iter().chain(RESERVED_MACS).map(String::from).collect();
        for Endpoint { ep_iface, .. } in cluster.records() {
            protected.extend(ep_iface.addresses().map(|address| address.addr().to_string()));
            protected.insert(ep_iface.mac.unwrap().to_string());
        }
        let mut baseline = observe(&cluster);
        for lines in &mut baseline {
            // A client may change its own underlay address.
            lines.retain(|line| !line.contains("[192, 168, 56, 13]"));
        }

        client.start();
        until!(client.connection.stored("host-access/").len() == 3);
        attach(client, "plain", "spy", "10.9.0.66", None);
        attach(client, "secret", "spy2", "10.8.0.66", None);
        attach(client, "plain", "job", "10.9.0.68", None);
        client.detach("plain", "job").unwrap();
        client.engine().create_network(&spec("overlay", "own", &["10.50.0.0/24"], &[PLAIN])).unwrap();
        client.engine().create_network(&spec("macvlan", "lan", &["9.0.0.0/8"], &[("parent", "eth0")])).unwrap();
        client.stop();

        let mut records = cluster.server.snapshot();
        records.retain(|entry| entry.key != "network/other/");
        Self { client: id(client), cluster, records, baseline, protected, harm: RefCell::default() }
    }

    /// Sends `txn` as the client, checks the members, and undoes it. Returns whether it changed the store.
    fn attempt(&self, case: &str, txn: &Txn) -> bool {
        let store = self.cluster.server.store();
        match commit_for(&*store, &self.client, txn, &parking_lot::Mutex::default()) {
            Err(store::Error::Denied(_)) => return false,
            outcome => outcome.unwrap(),
        };

        let undo = self.undo();
        for entry in self.records.iter().filter(|entry| self.is_foreign(entry)) {
            if undo.changes.iter().any(|change| change.key() == entry.key) {
                self.harm.borrow_mut().push(format!("{case} changed {}", entry.key));
            }
        }
        if undo.changes.is_empty() {
            return false;
        }

        self.check_members(case);
        store.commit(undo).unwrap();
        true
    }

    fn check_members(&self, case: &str) {
        for (now, baseline) in observe(&self.cluster).iter().zip(&self.baseline) {
            let removed = baseline - now;
            let added: Vec<_> = now.difference(baseline).filter(|line| !self.is_about_client(line)).collect();
            if !removed.is_empty() || !added.is_empty() {
                self.harm.borrow_mut().push(format!("{case} removed {removed:?} and added {added:?}"));
            }
        }
    }

    /// Returns whether a new line of a member's state only lets it reach the client and its containers.
    fn is_about_client(&self, line: &str) -> bool {
        let words: Vec<&str> = line.split(' ').collect();
        match words[..] {
            ["neighbor", network, address, mac] => {
                !self.is_protected(network, address) && !self.is_protected(network, mac)
            }
            ["fdb", network, mac, _] => !self.is_protected(network, mac),
            ["tunnel", address, ..] => address == format!("[{}/128]", plan::wireguard::address(&self.client)),
            ["entry", _, _, _, "Rules,", ..] => self.has_selected_container(),
            ["entry", _, _, _, "Peers,", ..] => self.has_client_address(line),
            ["element", ..] => true,
            _ => false,
        }
    }

    /// Returns whether a map entry is for one of the client's containers, whose names and labels it chooses.
    fn has_client_address(&self, entry: &str) -> bool {
        let records = self.cluster.records();
        let own = records.iter().filter(|endpoint| endpoint.host == self.client);
        own.flat_map(plan::overlay::neighbors).any(|neighbor| match neighbor.address {
            IpAddr::V4(address) => entry.contains(&format!("{:?}", address.octets()).replace(['[', ']'], "")),
            IpAddr::V6(address) => entry.contains(&format!("{:?}", address.octets()).replace(['[', ']'], "")),
        })
    }

    /// Returns whether the client has given a container a name that [`POLICY`] allows.
    fn has_selected_container(&self) -> bool {
        self.cluster.records().iter().any(|it| it.host == self.client && it.display_name().starts_with("plain"))
    }

    fn is_protected(&self, network: &str, address: &str) -> bool {
        // A MAC address that derives from one network's subnet means nothing on the other.
        let unrelated = if network == "plain" { "02:42:0a:08" } else { "02:42:0a:09" };
        self.protected.contains(address) && !address.starts_with(unrelated)
    }

    /// Returns whether `entry` is another host's or the cluster's.
    fn is_foreign(&self, entry: &Entry) -> bool {
        let value = String::from_utf8_lossy(&entry.value);
        if let Some(network) = self.records.iter().find(|other| other.key == format!("network/{value}/")) {
            return self.is_foreign(network);
        }
        !entry.key.contains(self.client.short()) && !value.contains(self.client.short())
    }

    fn undo(&self) -> Txn {
        let mut now: BTreeMap<_, _> = self.cluster.server.snapshot().into_iter().map(|it| (it.key, it.value)).collect();
        now.remove("network/other/");
        let mut txn = Txn::new();
        for Entry { key, value, .. } in &self.records {
            let current = now.remove(key);
            if current.is_none_or(|current| current != *value && parse(&current) != parse(value)) {
                txn = txn.put(key, value.clone());
            }
        }
        now.into_keys().fold(txn, Txn::delete)
    }
}

fn populate_members(cluster: &Cluster) {
    let first = &cluster.hosts[0];
    cluster.overlay("plain", &["10.9.0.0/24", "fd00:9::/64"], &[PLAIN, HOST_ACCESS, ("floating_ips", "10.9.0.100")]);
    let mut secret = spec("overlay", "secret", &["10.8.0.0/24"], &[("via", "10.8.0.254")]);
    secret.internal = true;
    first.engine().create_network(&secret).unwrap();
    cluster.await_network("secret");
    until!(first.connection.stored("host-access/").len() == 2);

    for (n, mac) in [None, Some(CHOSEN_MAC)].into_iter().enumerate() {
        attach(&cluster.hosts[n], "plain", &format!("plain{n}"), &format!("10.9.0.2{n}"), mac);
        attach(&cluster.hosts[n], "secret", &format!("secret{n}"), &format!("10.8.0.2{n}"), mac);
    }
    attach(first, "plain", "stopped", "10.9.0.30", None);
    first.detach("plain", "stopped").unwrap();
    first.engine().policies().apply(&ApplyPolicies { source: POLICY.into(), dry_run: false }).unwrap();
}

/// Returns the forwarding and policy state of each member, once it has applied the store's.
fn observe(cluster: &Cluster) -> Vec<BTreeSet<String>> {
    let members = &cluster.hosts[..2];
    // A host has finished with one batch when it reports the next.
    cluster.await_sync_of(members);
    cluster.await_sync_of(members);
    members.iter().map(state).collect()
}

fn state(host: &TestHost) -> BTreeSet<String> {
    let mut lines = BTreeSet::from_iter(host.kernel.ruleset());
    // Every host keeps its containers from forging the VXLAN header of any overlay, including a client's.
    lines.retain(|line| !line.contains("@th,64,32 0x08000000"));
    lines.extend(host.host_links());
    lines.extend(host.kernel.host_routes(None).unwrap().iter().map(|route| format!("{route:?}")));
    lines.extend(host.kernel.host_addresses(None).unwrap().iter().map(|address| format!("{address:?}")));
    for (key, peer) in encryption::device(host).peers {
        lines.insert(format!("tunnel {:?} {key:?} {:?}", peer.allowed_ips, peer.endpoint));
    }

    for network in ["plain", "secret"] {
        for entry in host.peers(network).unwrap() {
            lines.insert(match entry {
                PeerEntry::Neighbor { address, mac, .. } => format!("neighbor {network} {address} {mac}"),
                PeerEntry::Fdb { mac, vtep, .. } => format!("fdb {network} {mac} {vtep}"),
            });
        }
    }
    lines
}

fn values(scene: &Scene) -> Values {
    let mut values = Values::of(&scene.records);
    for address in &scene.protected {
        values.add("endpoint", "/ep_iface/mac", json!(address));
        values.add("host-access", "/addresses", json!([address]));
        values.add("endpoint", "/ep_iface/addr", json!(format!("{address}/24")));
        values.add("endpoint", "/ep_iface/addrv6", json!(format!("{address}/64")));
        values.add("endpoint", "/ep_iface/secondary", json!([format!("{address}/24")]));
    }
    values.add("network", "/name", json!("future"));
    values.add("network", "/settings/driver/port", json!(5353));
    values
}

/// Builds the transaction that creates `new` as another network, because hosts ignore most edits of a known one.
fn recreate(old: &Entry, new: &[u8], number: usize) -> Option<Txn> {
    let previous: Network = serde_json::from_slice(&old.value).ok()?;
    let mut network: Network = serde_json::from_slice(new).ok()?;
    if network == previous || previous.client.is_none() {
        return None;
    }

    network.id = format!("{number:012x}{}", &previous.id.as_str()[12..]).parse().unwrap();
    if network.name == previous.name {
        network.name = model::Container::field("copy")?;
    }
    if network.vni.is_some() && network.vni == previous.vni {
        network.vni = Some(77.try_into().unwrap());
    }

    let record = serde_json::to_string(&network).unwrap().replace("10.50.0.", "10.51.0.");
    let id = network.id.as_str();
    let txn = Txn::new().put(format!("network/{id}/"), record).put(format!("network-name/{}/", network.name), id);
    Some(match network.vni {
        Some(vni) => txn.put(format!("vni/{vni}/"), id),
        None => txn,
    })
}

#[test]
fn no_field_of_any_record_redirects_traffic_or_changes_a_policy() {
    alter_fields(1);
}

/// The default tier runs this instead of the test above, which takes minutes.
#[test]
fn no_field_in_a_sample_redirects_traffic_or_changes_a_policy() {
    alter_fields(SAMPLE_INTERVAL);
}

/// Tries one in every `interval` variants of each record, and more until the client has changed each kind of its own.
fn alter_fields(interval: usize) {
    let scene = Scene::new();
    scene.check_members("the honest client");
    let values = values(&scene);

    let mut writable = BTreeSet::new();
    let mut created = 0;
    for entry in &scene.records {
        let key = &entry.key;
        scene.attempt(&format!("deleting {key}"), &Txn::new().delete(key));
        for (number, (change, value)) in values.variants(entry).into_iter().enumerate() {
            let is_covered = writable.contains(&kind(key)) && (created > 0 || kind(key) != "network");
            if !number.is_multiple_of(interval) && (is_covered || scene.is_foreign(entry)) {
                continue;
            }

            let case = format!("{change} in {key}");
            if let Some(txn) = recreate(entry, &value, created) {
                created += usize::from(scene.attempt(&format!("a new network with {case}"), &txn));
            }
            if scene.attempt(&case, &Txn::new().put(key, value)) {
                writable.insert(kind(key));
            }
        }
    }

    let harm = scene.harm.take();
    assert!(harm.is_empty(), "{}", harm.join("\n"));
    assert_ne!(created, 0);
    for kind in ["encryption", "endpoint", "host", "host-access", "known-host", "network", "sticky"] {
        assert!(writable.contains(kind), "no {kind} record was accepted");
    }
}
