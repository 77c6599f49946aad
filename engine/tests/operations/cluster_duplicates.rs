//! Tests hosts that have the same name or the same underlay address.

use model::FindingCode;
use model::view::HostState;
use store::Txn;
use testkit::until;

use crate::fixture::audit::audit;
use crate::fixture::cluster::{Cluster, TestHost};

#[test]
fn duplicate_names_and_addresses_are_reported() {
    let cluster = Cluster::new(2);
    let observer = &cluster.hosts[0];
    for (name, number, code, detail) in [
        ("host2", 3, FindingCode::DuplicateHostName, "192.168.56.13"),
        ("other", 2, FindingCode::DuplicateHostAddress, "192.168.56.12"),
    ] {
        let duplicate = TestHost::named(name, number, &cluster.server);
        let finding = |host: &TestHost| audit(&host.engine()).into_iter().find(|found| found.code == code);
        for host in [observer, &duplicate] {
            until("the duplicate is reported", || finding(host).is_some_and(|found| found.problem.contains(detail)));
        }
        drop(duplicate);
        until("a stopped host is no duplicate", || finding(observer).is_none());
    }
}

#[test]
fn rebuilt_host_is_removed_by_name() {
    for (number, is_new_machine) in [(3, true), (2, true), (2, false)] {
        let (cluster, old) = Cluster::with_two_endpoints();
        let [observer, predecessor] = &cluster.hosts[..] else { unreachable!() };
        let successor = TestHost::named("host2", number, &cluster.server);
        until!("both hosts are listed", observer.engine().hosts().len() == 3);
        until("the error lists both IDs", || {
            observer.engine().remove_host("host2").unwrap_err().to_string().contains(old.host.short())
        });
        if is_new_machine {
            // All fake kernels have the same boot ID.
            let store = cluster.server.store();
            let key = format!("host/{}/", old.host);
            let mut host: model::Host = serde_json::from_slice(&store.get(&key).unwrap().unwrap().value).unwrap();
            if let Some(namespace) = &mut host.machine {
                namespace.boot = "earlier".into();
            }
            predecessor.stop();
            store.commit(Txn::new().put(&key, serde_json::to_vec(&host).unwrap())).unwrap();
            cluster.server.store().commit(Txn::new().put("network/other/", "")).unwrap();
            let revision = store.list("").unwrap().1;
            until("the record is read", || observer.engine().watched_revision() >= Some(revision));
            store.commit(Txn::new().delete(key)).unwrap();
        }
        predecessor.stop();
        predecessor.end_lease();
        observer.kernel.set_answering(predecessor.vtep, number == 2);
        let status = || observer.engine().hosts().into_iter().find(|host| host.id == old.host).unwrap().status;
        if !is_new_machine {
            // The daemon only lost its state, so its containers may still be running.
            until("the removal needs --force", || {
                observer.engine().remove_host("host2").unwrap_err().to_string().contains("--force")
            });
            continue;
        }
        until!("the predecessor has failed", status() == HostState::Failed);
        until!("the predecessor is removed", observer.engine().remove_host("host2").is_ok_and(|h| h.id == old.host));
        assert!(observer.engine().hosts().iter().any(|host| host.vtep == Some(successor.vtep)));
        assert_eq!(cluster.records().len(), 1);
    }
}
