//! Tests `trunkline status` in a cluster whose hosts run different versions.

use testkit::until;

use super::versions;
use crate::fixtures::cluster::{Cluster, Underlay};
use crate::fixtures::status::service_rows;

#[test]
fn status_has_the_containers_of_a_host_with_the_older_version() {
    let [older, newer] = versions();
    let underlay = Underlay::new(2);
    let etcd = underlay.etcd(1);
    let mut cluster = Cluster::start_program(&underlay, &etcd, &older);
    cluster.ok(0, "network create --subnet 10.1.0.0/24 -o parent=eth0 lan");
    for host in 0..2 {
        cluster.wait_for_network(host, "lan");
        cluster.ok(host, &format!("run -d --name c{host} --net lan --ip 10.1.0.1{host} -p 80:80 sleep 3600"));
    }
    cluster.daemons[0].restart_as(&newer).unwrap();

    // The container of a host whose version lists no services is in the tree instead of the table.
    until!(service_rows(&cluster.ok(0, "status")).iter().any(|row| row == "c0 http://10.1.0.10 running h0"));
    until!(cluster.ok(0, "status --all").contains("10.1.0.11"));
    // The older version can still read the report of the newer one.
    until!({
        let status = cluster.ok(1, "status");
        status.contains("http://10.1.0.10") && !status.contains("partial")
    });
}
