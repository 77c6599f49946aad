//! Tests that no network is left over if Docker's creation or removal of it was interrupted.

use kernel::KernelEvent;
use model::{Container, DriverKind};
use testkit::until;
use trunkline_engine::transfer;

use crate::fixture::cluster::{Cluster, TestHost};
use crate::join_by_name::{down, macvlan, start_container, stored_names};

const LAN: &[&str] = &["10.9.0.0/24"];

/// Ends the outage of `host`, and has it run its periodic audit.
fn reconnect_and_audit(host: &TestHost) {
    host.reconnect_store();
    host.kernel.emit(&KernelEvent::Overrun);
}

#[test]
fn shared_network_is_removed_after_its_hosts_have_left_it_during_an_outage() {
    for (first, last) in [(0, 1), (1, 0)] {
        let cluster = Cluster::new(2);
        for host in &cluster.hosts {
            // The first audit after a start always sweeps the store.
            host.kernel.emit(&KernelEvent::Overrun);
            macvlan(LAN, &[]).run(host, "app").unwrap();
            cluster.await_sync();
        }
        for host in &cluster.hosts {
            host.disconnect_store();
            // Docker ignores the result.
            let _ = host.engine().runtimes().unbind_network(&host.name);
        }

        let [first, last] = [first, last].map(|index| &cluster.hosts[index]);
        reconnect_and_audit(first);
        let holder = format!("/{}/", transfer::host_id(&*first.local).unwrap());
        until!(first.connection.stored("network-hold/").iter().all(|hold| !hold.key.ends_with(&holder)));
        until!(first.local.list("runtime-network/").unwrap().0.is_empty());
        reconnect_and_audit(last);
        until!(stored_names(&cluster).is_empty());
    }
}

#[test]
fn network_is_unfinished_only_if_an_earlier_docker_process_has_neither_listed_nor_used_it() {
    for evidence in ["none", "name", "container"] {
        let host = &TestHost::standalone();
        let unfinished = || host.engine().runtimes().unfinished_networks();
        host.engine().runtimes().runtime_started(Some(DriverKind::Macvlan));
        macvlan(LAN, &[]).send(host).unwrap();

        // Docker loads each plugin when it first needs it, which can be while it creates another plugin's network.
        host.engine().runtimes().runtime_started(None);
        host.engine().runtimes().runtime_started(Some(DriverKind::Overlay));
        assert!(unfinished().is_empty());

        host.engine().runtimes().runtime_started(Some(DriverKind::Macvlan));
        assert_eq!(unfinished(), [host.name.as_str()]);
        match evidence {
            "name" => host.engine().runtimes().name_network(&host.name, &Container::field("app").unwrap()).unwrap(),
            "container" => drop(start_container(host).unwrap()),
            _ => down(host),
        }
        assert!(unfinished().is_empty(), "{evidence}");
    }
}
