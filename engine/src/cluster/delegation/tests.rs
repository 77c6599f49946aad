use std::sync::Arc;

use model::{Endpoint, EndpointId, Name, NameKind, Network, NetworkId, Runtime, Vni};
use parking_lot::Mutex;
use store::Layer;

use super::*;
use crate::registry::runtime_networks::AUTO_REMOVE_LABEL;
use crate::registry::runtimes::Binding;
use crate::schema::claim_record;
use crate::schema::claim_record::Claim;
use crate::schema::network::network_json;
use crate::testing::test_context::TestContext;

fn host(n: u8) -> HostId {
    HostId::from_entropy([n; 32])
}

/// A store with an overlay that host 1 created. Host 2 is the client whose transactions are reviewed.
struct Cluster {
    context: TestContext,
    store: Arc<dyn Store>,
    network: Network,
}

impl Cluster {
    fn new(options: &[(&str, &str)]) -> Self {
        Self::with_driver("overlay", options)
    }

    fn with_driver(driver: &str, options: &[(&str, &str)]) -> Self {
        let context = TestContext::new();
        let store = Arc::new(store::Redb::in_memory().unwrap());
        let mut network = context.add_network(driver, options);
        network.subnets[0].space.host = Some(host(1));
        store.commit(schema::put_network(&network, None).put(schema::known_key(&host(1)), "")).unwrap();
        Self { context, store, network }
    }

    fn endpoint(&self, network: &Network, on: u8, address: u8) -> Endpoint {
        let id = EndpointId::on(&host(on), [address; 32]);
        Endpoint { name: Name::of_endpoint(&id), id, host: host(on), ..self.context.endpoint(network, address) }
    }

    /// Returns a network of host 2 that does not collide with the first.
    fn second_network(&self) -> Network {
        let id = NetworkId::from_entropy([7; 32]);
        let name = Name::new(NameKind::Network, "second").unwrap();
        let mut network = Network { id, name, vni: Some(Vni::try_from(77).unwrap()), ..self.network.clone() };
        network.subnets[0] = model::Subnet::bare("10.8.0.0/24".parse().unwrap());
        network.subnets[0].space.host = Some(host(2));
        network
    }

    fn allows(&self, txn: &Txn) -> bool {
        let before = self.store.list("").unwrap().0;
        match commit_for(&*self.store, &host(2), txn, &Mutex::default()) {
            Err(Error::Denied(_)) => assert_eq!(self.store.list("").unwrap().0, before),
            outcome => return outcome.map(|_| true).unwrap(),
        }
        false
    }
}

fn replace(network: &Network, edit: impl FnOnce(&mut Network)) -> Txn {
    let mut network = network.clone();
    edit(&mut network);
    Txn::new().put(schema::network_key(&network.id), network_json(&network))
}

#[test]
fn client_changes_only_its_own_endpoints_and_claims() {
    let cluster = Cluster::new(&[]);
    let network = &cluster.network;
    let victim = cluster.endpoint(network, 1, 10);
    let own = cluster.endpoint(network, 2, 20);
    let claim = |address: u8| schema::claim_key(network, [10, 9, 0, address].into());
    let retained = |on, is_recalled: bool| {
        Claim { recall: is_recalled.then_some(ledger::Recall::IfUnused), ..Claim::new(&host(on)) }.value()
    };
    cluster.store.commit(schema::put_endpoint(network, &victim, None).put(claim(11), retained(1, false))).unwrap();
    assert!(cluster.allows(&schema::put_endpoint(network, &own, None)));
    let record = |endpoint: &Endpoint| Txn::new().put(schema::endpoint_key(endpoint), schema::json(endpoint));
    for (case, txn) in [
        ("delete an endpoint", schema::delete_endpoint(network, &victim)),
        ("take over an endpoint", record(&Endpoint { host: host(2), ..victim.clone() })),
        ("pose as another host", record(&Endpoint { host: host(1), ..own.clone() })),
        ("use a claimed address", record(&cluster.endpoint(network, 2, 10))),
        ("use a retained address", record(&cluster.endpoint(network, 2, 11))),
        ("use the gateway", record(&cluster.endpoint(network, 2, 1))),
        ("write an invalid record", Txn::new().put(schema::endpoint_key(&own), "{")),
        ("delete a claim", Txn::new().delete(claim(10))),
        ("take a claim", Txn::new().put(claim(10), retained(2, false))),
        ("claim for another host", Txn::new().put(claim(12), retained(1, false))),
        ("keep an address without its claim", Txn::new().delete(claim(20))),
        ("take a name", Txn::new().put(schema::endpoint_name_key(&victim), own.id.as_str())),
        ("delete a host", Txn::new().delete(schema::known_key(&host(1)))),
        ("delete a hold", Txn::new().delete(format!("network-hold/{}/{}/", network.id, host(1)))),
        ("delete the policies", Txn::new().delete(schema::POLICY)),
        ("announce a removal", Txn::new().put(schema::LAST_REMOVAL, "0")),
        ("start an epoch", Txn::new().put(epoch_keys::PROMOTE, "")),
        ("fake a restore", Txn::new().put(LAST_WRITE, "1")),
        ("write an unknown key", Txn::new().put("cluster/coordinator/", "")),
    ] {
        assert!(!cluster.allows(&txn), "{case}");
    }
    // A lost race is a conflict, which the host retries with another address.
    let late = schema::put_endpoint(network, &cluster.endpoint(network, 2, 10), None);
    assert!(commit_for(&*cluster.store, &host(2), &late, &Mutex::default()).unwrap_err().is_conflict());
    assert!(cluster.allows(&Txn::new().put(claim(11), retained(1, true))));
    // Rewriting a claim does not hide the record that uses it.
    assert!(cluster.allows(&Txn::new().put(claim(20), Claim { reviewed: true, ..Claim::new(&host(2)) }.value())));
    assert!(!cluster.allows(&Txn::new().delete(claim_record::users_key(&host(2), &claim(20)))));
    assert!(!cluster.allows(&Txn::new().put(claim(20), schema::host_addresses::owner(&network.id, &host(2)))));
    assert!(!cluster.allows(&Txn::new().delete(claim(20))));
    assert!(cluster.allows(&schema::delete_endpoint(network, &own)));
    assert!(cluster.allows(&record(&own)));
    assert!(cluster.store.get(&claim(20)).unwrap().is_some());
}

#[test]
fn failover_takes_only_the_endpoints_of_unregistered_hosts() {
    let cluster = Cluster::new(&[("failover", "true")]);
    let network = &cluster.network;
    let registration = schema::host_key(&host(1));
    let victim = cluster.endpoint(network, 1, 10);
    cluster.store.commit(schema::put_endpoint(network, &victim, None).put(&registration, "")).unwrap();
    assert!(!cluster.allows(&schema::delete_endpoint(network, &victim)));
    cluster.store.commit(Txn::new().delete(registration)).unwrap();
    assert!(cluster.allows(&schema::delete_endpoint(network, &victim)));
}

#[test]
fn client_controls_its_network_only_until_another_host_uses_it() {
    let cluster = Cluster::new(&[]);
    let first = &cluster.network;
    let own = cluster.second_network();
    let overlapping = Network { subnets: first.subnets.clone(), ..own.clone() };
    let renamed = |network: &mut Network| network.name = first.name.clone();
    assert!(!cluster.allows(&schema::put_network(&overlapping, None)));
    assert!(!cluster.allows(&replace(&own, renamed).put(schema::network_name_key(first), own.id.as_str())));
    assert!(!cluster.allows(&schema::delete_network(first)));
    assert!(!cluster.allows(&replace(first, |network| network.settings.host_access ^= true)));
    assert!(cluster.allows(&schema::put_network(&own, None)));
    assert!(cluster.allows(&replace(&own, |network| network.settings.host_access ^= true)));
    assert!(!cluster.allows(&replace(&own, |network| network.settings.encrypted ^= true)));
    assert!(cluster.allows(&replace(&own, |_| ())));

    let hold = format!("network-hold/{}/{}/", own.id, host(1));
    cluster.store.commit(Txn::new().put(&hold, schema::json(&Binding::new(Runtime::Docker, "1", &own.id)))).unwrap();
    assert!(!cluster.allows(&replace(&own, |network| network.settings.host_access ^= true)));
    assert!(!cluster.allows(&replace(&own, |network| network.in_delete = true)));
    assert!(!cluster.allows(&schema::delete_network(&own)));
    let released = |network: &mut Network| drop(network.labels.insert(AUTO_REMOVE_LABEL.into(), "true".into()));
    assert!(cluster.allows(&replace(&own, released)));
    assert!(!cluster.allows(&replace(first, released)));
    // The last user removes a network that has outlived its creator.
    cluster.store.commit(replace(first, released)).unwrap();
    assert!(cluster.allows(&schema::delete_network(first)));
}

#[test]
fn client_gives_an_address_to_only_one_record() {
    let cluster = Cluster::new(&[]);
    let first = cluster.endpoint(&cluster.network, 2, 20);
    let twin = Endpoint { ep_iface: first.ep_iface.clone(), ..cluster.endpoint(&cluster.network, 2, 21) };
    let put = |txn: Txn, endpoint: &Endpoint| txn.put(schema::endpoint_key(endpoint), schema::json(endpoint));
    assert!(!cluster.allows(&put(put(Txn::new(), &first), &twin)));
    assert!(cluster.allows(&put(Txn::new(), &first)));
}

#[test]
fn client_cannot_close_a_port_on_other_hosts() {
    let cluster = Cluster::new(&[("vxlan_port", "53")]);
    assert!(!cluster.allows(&schema::put_network(&cluster.second_network(), None)));
}

/// Commits another host's transaction between a review and its commit.
#[derive(Debug)]
struct Race(Mutex<Option<Txn>>);

impl Layer for Race {
    fn submit(&self, store: &Arc<dyn Store>, txn: Txn) -> store::Pending {
        self.0.lock().take().map(|first| store.commit(first)).transpose().unwrap();
        store.submit(txn)
    }
}

#[test]
fn rename_loses_to_a_concurrent_attach() {
    let cluster = Cluster::new(&[]);
    let own = cluster.second_network();
    assert!(cluster.allows(&schema::put_network(&own, None)));
    let victim = cluster.endpoint(&own, 1, 10);
    let attach = Txn::new().put(schema::endpoint_key(&victim), schema::json(&victim)).put(LAST_WRITE, "1");
    let renamed = Network { name: Name::new(NameKind::Network, "third").unwrap(), ..own.clone() };
    let rename = replace(&renamed, |_| ()).put(schema::network_name_key(&renamed), own.id.as_str());
    let store = Race(Mutex::new(Some(attach))).wrap(Arc::clone(&cluster.store));
    assert!(matches!(commit_for(&*store, &host(2), &rename, &Mutex::default()), Err(Error::Denied(_))));
}

#[test]
fn new_label_or_gateway_loses_to_a_concurrent_attach() {
    let edits: [fn(&mut Network); 2] = [
        |network| network.labels = [("tier".into(), "public".into())].into(),
        |network| network.subnets[0].gateway = Some([10, 8, 0, 99].into()),
    ];
    for edit in edits {
        let cluster = Cluster::new(&[]);
        let own = cluster.second_network();
        assert!(cluster.allows(&schema::put_network(&own, None)));
        assert!(cluster.allows(&replace(&own, edit)));

        let victim = cluster.endpoint(&own, 1, 10);
        let attach = Txn::new().put(schema::endpoint_key(&victim), schema::json(&victim)).put(LAST_WRITE, "1");
        let store = Race(Mutex::new(Some(attach))).wrap(Arc::clone(&cluster.store));
        let outcome = commit_for(&*store, &host(2), &replace(&own, |_| ()), &Mutex::default());
        assert!(matches!(outcome, Err(Error::Denied(_))), "{outcome:?}");
    }
}

#[test]
fn dropping_a_learned_subnet_loses_to_a_concurrent_attach() {
    let mut cluster = Cluster::with_driver("macvlan", &[("parent", "eth0"), ("dhcp", "true")]);
    let drop_subnet = replace(&cluster.network, |_| ());
    let learned = model::Subnet { learned: true, ..model::Subnet::bare("200.0.0.0/24".parse().unwrap()) };
    cluster.network.subnets.insert(0, learned);
    let add_subnet = replace(&cluster.network, |_| ());
    cluster.store.commit(add_subnet.clone()).unwrap();
    assert!(cluster.allows(&drop_subnet));
    cluster.store.commit(add_subnet).unwrap();

    let claim = schema::claim_key(&cluster.network, [200, 0, 0, 10].into());
    let attach = Txn::new().put(claim, Claim::new(&host(1)).value()).put(LAST_WRITE, "1");
    let store = Race(Mutex::new(Some(attach))).wrap(Arc::clone(&cluster.store));
    let outcome = commit_for(&*store, &host(2), &drop_subnet, &Mutex::default());
    assert!(matches!(outcome, Err(Error::Denied(_))), "{outcome:?}");
}

#[test]
fn client_cannot_take_over_a_dhcp_network_by_adding_a_subnet() {
    let cluster = Cluster::with_driver("macvlan", &[("parent", "eth0"), ("dhcp", "true")]);
    let mut learned = model::Subnet { learned: true, ..model::Subnet::bare("200.0.0.0/24".parse().unwrap()) };
    learned.space.host = Some(host(2));
    assert!(!cluster.allows(&replace(&cluster.network, |network| network.subnets.push(learned.clone()))));
    assert!(!cluster.allows(&replace(&cluster.network, |network| network.subnets.insert(0, learned))));
}

#[test]
fn mac_address_goes_to_a_concurrent_attach() {
    let cluster = Cluster::new(&[]);
    let mut victim = cluster.endpoint(&cluster.network, 1, 10);
    let mut own = cluster.endpoint(&cluster.network, 2, 20);
    victim.ep_iface.mac = Some(model::MacAddr([2; 6]));
    own.ep_iface.mac = victim.ep_iface.mac;

    let attach = schema::put_endpoint(&cluster.network, &victim, None);
    let store = Race(Mutex::new(Some(attach))).wrap(Arc::clone(&cluster.store));
    let forged = Txn::new().put(schema::endpoint_key(&own), schema::json(&own));
    assert!(matches!(commit_for(&*store, &host(2), &forged, &Mutex::default()), Err(Error::Denied(_))));
}

#[test]
fn subnet_that_a_client_has_learned_is_marked_and_stays_out_of_policies() {
    let mut cluster = Cluster::with_driver("macvlan", &[("parent", "eth0"), ("dhcp", "true")]);
    cluster.network.subnets[0].learned = true;
    cluster.store.commit(replace(&cluster.network, |_| ())).unwrap();
    let learned = model::Subnet { learned: true, ..model::Subnet::bare("200.0.0.0/24".parse().unwrap()) };
    assert!(cluster.allows(&replace(&cluster.network, |network| network.subnets.insert(0, learned))));

    let stored = schema::access::stored_networks(&*cluster.store).unwrap();
    let accepted = crate::registry::trust::accepted_subnets(&cluster.context.cx.registry.lock(), &stored[0]);
    assert_eq!(accepted, [cluster.network.subnets[0].prefix]);
}

#[test]
fn address_in_use_keeps_its_claim_when_the_network_changes() {
    let cluster = Cluster::new(&[]);
    let mut own = cluster.second_network();
    let mut endpoint = cluster.endpoint(&own, 2, 20);
    endpoint.ep_iface.addr = Some("10.8.0.20/24".parse().unwrap());
    assert!(cluster.allows(&schema::put_network(&own, None)));
    assert!(cluster.allows(&schema::put_endpoint(&own, &endpoint, None)));

    let stored = cluster.store.list(schema::ENDPOINTS).unwrap().0;
    own.subnets[0].space.number = 1;
    assert!(!cluster.allows(&replace(&own, |_| ())));
    assert!(cluster.allows(&schema::delete_network(&own)));
    assert!(cluster.allows(&schema::put_network(&own, None)));
    assert!(!cluster.allows(&Txn::new().delete(&schema::claim_keys(&own, &endpoint)[0])));
    // A small request must not make the member write large records again.
    assert_eq!(cluster.store.list(schema::ENDPOINTS).unwrap().0, stored);
}

#[test]
fn deletion_of_a_network_loses_to_a_concurrent_attach() {
    let cluster = Cluster::new(&[]);
    let own = cluster.second_network();
    assert!(cluster.allows(&schema::put_network(&own, None)));
    let victim = cluster.endpoint(&own, 1, 10);
    let attach = Txn::new().put(schema::endpoint_key(&victim), schema::json(&victim)).put(LAST_WRITE, "1");
    let store = Race(Mutex::new(Some(attach))).wrap(Arc::clone(&cluster.store));
    assert!(matches!(
        commit_for(&*store, &host(2), &schema::delete_network(&own), &Mutex::default()),
        Err(Error::Denied(_))
    ));
}
