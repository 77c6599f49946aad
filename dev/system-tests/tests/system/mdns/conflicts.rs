//! Tests who gets a name that several want.

use std::net::IpAddr;

use testkit::{DnsServer, until, until_eq};

use super::{LAN, ROUTER, await_names, check, create_network, names, service, start};
use crate::fixtures::cluster::Underlay;
use crate::fixtures::docker::DockerHost;
use crate::fixtures::dual_stack::DualStackLan;
use crate::fixtures::host;
use crate::fixtures::mdns::{self, Avahi};
use crate::fixtures::testbed::{Runtime, Testbed};

#[test]
fn devices_and_the_host_keep_their_names_in_either_order() {
    Testbed::run(Runtime::Docker, |bed| {
        create_network(bed, "lan", LAN);
        let early = [Avahi::start(&bed.router.path(), "printer"), Avahi::start(&bed.host.path(), "server")];
        start(bed, "web", "--network-alias=printer --network-alias=server --network-alias=tv --network-alias=nas");
        await_names(bed, "web", "nas.local tv.local web.local");
        until!(check(bed).contains("server.local belongs to the device at "));
        assert!(check(bed).contains("mdns_name_conflict"));
        for avahi in early {
            avahi.assert_undisturbed();
        }

        let late = [Avahi::start(&bed.router.path(), "tv"), Avahi::start(&bed.host.path(), "nas")];
        await_names(bed, "web", "printer.local server.local web.local");
        for avahi in late {
            avahi.assert_undisturbed();
        }
    });
}

#[test]
fn image_with_its_own_responder_keeps_its_name_in_either_order() {
    Testbed::run(Runtime::Docker, |bed| {
        create_network(bed, "lan", LAN);
        let (container, _, ipv6) = start(bed, "hub", "--hostname=hub");
        await_names(bed, "hub", "hub.local");

        // Avahi then has an address that Trunkline does not publish, and lacks one that it does.
        container.ip("address add fd00:1::77/64 dev eth0 nodad");
        container.ip(&format!("address delete {ipv6}/64 dev eth0"));
        let own = Avahi::start(&container.netns.path(), "hub");
        assert_eq!(names(bed, "hub"), "hub.local");
        container.ip(&format!("address add {ipv6}/64 dev eth0 nodad"));

        bed.trunkline("network update -o mdns=false lan").unwrap();
        await_names(bed, "hub", "");
        bed.trunkline("network update -o mdns=true lan").unwrap();
        await_names(bed, "hub", "hub.local");
        own.assert_undisturbed();
    });
}

#[test]
fn responder_that_starts_during_the_probes_keeps_its_name() {
    // This address loses the tie-break against the one in Trunkline's probes (RFC 6762 section 8.2).
    publish_while_avahi_starts("fd00:1::77");
}

#[test]
fn responder_that_starts_during_the_announcements_keeps_its_name() {
    // This address wins the tie-break, so only an announcement can cause a conflict.
    publish_while_avahi_starts("fd00:1::7777");
}

/// Publishes a container's name while its Avahi starts with `own_address` in place of the assigned IPv6 address.
fn publish_while_avahi_starts(own_address: &str) {
    Testbed::run(Runtime::Docker, |bed| {
        create_network(bed, "lan", &LAN.replace("mdns=true", "mdns=false"));
        let (container, _, ipv6) = start(bed, "hub", "--hostname=hub");
        container.ip(&format!("address add {own_address}/64 dev eth0 nodad"));
        container.ip(&format!("address delete {ipv6}/64 dev eth0"));

        let own = Avahi::start_during(&container.netns.path(), "hub", || {
            bed.trunkline("network update -o mdns=true lan").unwrap();
            await_names(bed, "hub", "hub.local");
        });
        own.assert_undisturbed();
        assert_eq!(names(bed, "hub"), "hub.local");
    });
}

#[test]
fn replicas_share_a_name_and_another_project_waits_for_it() {
    Testbed::run(Runtime::Docker, |bed| {
        create_network(bed, "lan", LAN);
        let resolve = || mdns::ask(bed.router, ROUTER, "web");
        let (_, first, _) = start(bed, "shop-web-1", &service("shop", "web"));
        await_names(bed, "shop-web-1", "web.local shop-web-1.local");
        let (_, other, _) = start(bed, "blog-web-1", &service("blog", "web"));
        let (_, second, _) = start(bed, "shop-web-2", &service("shop", "web"));
        until_eq("the addresses of web.local", &[first, second], resolve);
        await_names(bed, "blog-web-1", "blog-web-1.local");
        assert!(check(bed).contains("web.local belongs to container shop-web-1"));

        // The other project is now the older one.
        bed.runtime.remove("shop-web-1").unwrap();
        until_eq("the addresses of web.local", &[second], resolve);

        bed.runtime.remove("shop-web-2").unwrap();
        until_eq("the addresses of web.local", &[other], resolve);
        await_names(bed, "blog-web-1", "web.local blog-web-1.local");

        start(bed, "wiki-web-1", &format!("{} --hostname=wiki", service("wiki", "web")));
        await_names(bed, "wiki-web-1", "wiki.local wiki-web-1.local");
        assert!(!check(bed).contains("mdns_name_conflict"));

        // A container's own name does not replace its service's.
        start(bed, "photos", &service("photos", "web"));
        await_names(bed, "photos", "photos.local");
        until!(check(bed).contains("web.local belongs to container blog-web-1"));
    });
}

#[test]
fn namesakes_on_two_hosts_compete_but_aliases_share() {
    let underlay = Underlay::new(3);
    let etcd = underlay.etcd(1);
    let store = format!("etcd://{}", etcd.addresses());
    let [first, second] = [0, 1].map(|number| {
        let host = &underlay.hosts[number];
        DockerHost::start_with(host, &["--store", &store, "--advertise", "eth0", "--host-name", host.name()])
    });
    let _servers = [&first, &second].map(|node| DnsServer::start(&node.daemon, &[]).unwrap());
    let resolve = |name| mdns::ask(&underlay.hosts[2], "192.168.56.13", name);
    let address = |last| IpAddr::from([192, 168, 56, last]);

    let flags = "-d trunkline-macvlan --ipam-driver trunkline -o parent=eth0 -o mdns=true --subnet 192.168.56.0/24";
    for (node, last) in [(&first, 101), (&second, 102)] {
        node.docker(&format!("network create {flags} lan"));
        node.start_container(&format!("--net lan --ip {} --hostname till --network-alias www", address(last)), "web");
        let flags = format!("--net lan --ip {} --network-alias store {}", address(last + 10), service("shop", "api"));
        node.start_container(&flags, "shop-api-1");
        until!(["web", "till", "api", "shop-api-1"].into_iter().all(|name| !resolve(name).is_empty()));
    }

    until_eq("www.local", &[address(101), address(102)], || resolve("www"));
    until_eq("store.local", &[address(111), address(112)], || resolve("store"));
    assert_eq!(resolve("api"), [address(111)]);
    assert_eq!(resolve("web"), [address(101)]);
    assert_eq!(resolve("till"), [address(101)]);
    let check = || host::unwrapped(&second.daemon.cli(["check"]).unwrap().stdout);
    until!(check().contains("web.local belongs to container web on h0"));

    // The name follows a container that moves. Replicas that share an alias need no other name.
    first.docker("rm -f web");
    until_eq("web.local", &[address(102)], || resolve("web"));
    until!(!check().contains("mdns_name_conflict"));
}

#[test]
fn router_learns_the_local_name_and_never_that_of_another() {
    Testbed::run(Runtime::Docker, |bed| {
        create_network(bed, "lan", "--opt=parent=eth0 --opt=mdns=true --opt=dhcp=true");
        let films = format!("{} --hostname=films", service("media", "player"));
        let one_off = format!("{films} --label=com.docker.compose.oneoff=True");

        let mut leases = Vec::new();
        for (container, flags, local_names, on_router) in [
            ("shop-web-1", service("shop", "web"), "web.local shop-web-1.local", "web"),
            ("blog-web-1", service("blog", "web"), "blog-web-1.local", "blog-web-1"),
            ("player-1", films, "player.local films.local player-1.local", "films"),
            ("job-1", format!("{} --hostname=films", service("media", "job")), "job.local job-1.local", "job"),
            ("smtp", "--hostname=mail.example.com".into(), "smtp.local", "mail"),
            ("shell", one_off, "shell.local", "shell"),
            ("stats", format!("--hostname={}", bed.host.name()), "stats.local", "stats"),
        ] {
            bed.runtime.start(container, "lan", &[flags]).unwrap();
            await_names(bed, container, local_names);
            let address = bed.runtime.container(container).interface().addresses[0].addr();
            leases.push(format!(" {address} {on_router} "));
            for lease in &leases {
                until(&format!("the router has{lease}"), || bed.dhcp.leases().contains(lease));
            }
        }
    });
}

#[test]
fn router_keeps_the_names_of_devices_and_of_services_on_bridges_free() {
    let lan = DualStackLan::new();
    lan.laptop.run("busybox", "udhcpc -i eth0 -f -q -n -B -s /bin/true -x hostname:nas".split(' ')).unwrap();
    let node = DockerHost::start(&lan.host);
    let _server = DnsServer::start(&node.daemon, &[]).unwrap();
    node.docker("network create -d trunkline-macvlan --ipam-driver null -o parent=eth0 -o dhcp=true -o mdns=true lan");
    let has = |name: &str| lan.dhcp.leases().contains(&format!(" {name} "));

    node.start_container(&format!("--net lan {} --network-alias=share", service("files", "nas")), "files-nas-1");
    until!(has("share"));
    assert!(has("nas"), "{}", lan.dhcp.leases());

    node.start_container(&format!("--net lan {}", service("wiki", "db")), "wiki-db-1");
    until!(has("db"));
    node.docker("network create backend");
    node.docker(&format!("create --net backend {} busybox true", service("blog", "db")));
    until!(has("wiki-db-1") && !has("db"));
}
