//! Tests the list of services in the `trunkline status` of a cluster.

use rustix::process::{Pid, Signal, kill_process};
use testkit::{DnsServer, EtcdCluster, EtcdOptions, ServerLocation, until, until_eq};

use super::create_lan;
use crate::fixtures::docker::DockerHost;
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::status::service_rows;

#[track_caller]
fn expect_rows(node: &DockerHost<'_>, expected: &[&str]) {
    until_eq("the services", &expected.join("\n"), || service_rows(&node.ok("status")).join("\n"));
}

fn status_of_other_user(node: &DockerHost<'_>) -> String {
    // Root opens the program, because its directory may be inaccessible to the user.
    let open = "exec 9<\"$(readlink -f \"$(command -v trunkline)\")\"";
    let user = "setpriv --reuid 54321 --regid 54321 --clear-groups";
    let output = node.daemon.shell(&format!("{open}; exec {user} sh -c '/proc/self/fd/9 status'")).unwrap();
    assert!(output.success(), "{output}");
    output.stdout
}

#[test]
fn every_host_lists_the_services_of_all() {
    let lan = DualStackLan::new();
    let site = ServerLocation::on(&lan.laptop, [192, 168, 1, 20].into());
    let etcd = EtcdCluster::start_with(&[site], &EtcdOptions::default()).unwrap();
    let [first, second] = [&lan.host, &lan.neighbor].map(|host| {
        DockerHost::start_with(host, &["--store", &etcd.url(), "--advertise", "eth0", "--host-name", host.name()])
    });
    let _servers = [&first, &second].map(|node| DnsServer::start(&node.daemon, &[]).unwrap());
    create_lan(&first.daemon, "macvlan");
    until!(second.daemon.cli(["network", "inspect", "lan"]).unwrap().success());

    // Both hosts have a container named `web`.
    for (node, name) in [(&first, "wiki"), (&second, "films")] {
        node.docker("run -d --stop-timeout 0 --name web -p 8080:80 busybox httpd -f");
        node.ok(&format!("expose web --name {name}"));
    }
    second.docker("network create -d trunkline-macvlan --ipam-driver trunkline -o network=lan lan");
    second.docker("run -d --stop-timeout 0 --name nas --network lan -p 5000:5000 busybox httpd -f -p 5000");
    let films = "films http://films.local running h1";
    let nas = "nas http://nas.local:5000 running h1";
    let wiki = "wiki http://wiki.local running h0";
    for node in [&first, &second] {
        expect_rows(node, &[films, nas, wiki]);
    }
    let status = first.ok("status");
    assert_eq!(status.matches("LAN: 80, 8080").count(), 2, "{status}");
    assert!(!status.contains("─ web"), "{status}");
    until_eq("the services of h1", &vec![films.to_owned(), nas.to_owned()], || {
        service_rows(&first.ok("status --host h1"))
    });

    // Only root asks the other hosts.
    until!(service_rows(&status_of_other_user(&first)) == [wiki]);
    let limited = status_of_other_user(&first);
    assert!(limited.contains("─ nas"), "{limited}");
    assert!(!limited.contains("films.local"), "{limited}");

    // A host responds even if its Docker does not.
    let dockerd = Pid::from_raw(second.dockerd.pid().unwrap().cast_signed()).unwrap();
    kill_process(dockerd, Signal::STOP).unwrap();
    expect_rows(&first, &["films http://films.local unknown h1", nas, wiki]);
    kill_process(dockerd, Signal::CONT).unwrap();

    second.docker("stop web nas");
    expect_rows(&first, &["films http://films.local stopped h1", "nas - stopped h1", wiki]);
    second.docker("start web");
    expect_rows(&first, &[films, "nas - stopped h1", wiki]);

    // The store has no record of a stopped container, and its address must not make it a service of h0.
    lan.neighbor.set_down("eth0").unwrap();
    until!(first.json("host ls").as_array().unwrap().iter().any(|host| host["status"] == "failed"));
    expect_rows(&first, &["films http://films.local unknown h1", wiki]);
    until!(service_rows(&status_of_other_user(&first)) == [wiki]);
}
