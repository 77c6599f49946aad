//! Runs the guides. Each test sets up what its page assumes, and afterward looks at what the page promises.

use testkit::{Host, Lan, until_eq};

use super::lan::Node;
use super::read;
use super::runner::run_page;
use crate::fixtures::recipes;

/// The images of the guides, each with the port on which its stand-in serves the image's name.
const IMAGES: [(&str, u16); 4] = [("nginx", 80), ("jellyfin/jellyfin", 8096), ("wordpress", 80), ("mariadb", 3306)];

fn docker_host(host: &Host) -> Node<'_> {
    let node = Node::with_package(host);
    node.start_docker();
    for (image, port) in IMAGES {
        node.machine.import_image(image, &[], &recipes::serve(port, image)).unwrap();
    }
    node
}

fn assert_serves(client: &Host, address: &str, image: &str) {
    until_eq(address, &image, || match client.run("curl", ["--max-time", "5", address]) {
        Ok(output) => output.stdout.trim().to_owned(),
        Err(error) => error.to_string(),
    });
}

fn lan_address(host: &Node<'_>, container: &str) -> String {
    host.ok(&format!("docker inspect -f '{{{{.NetworkSettings.Networks.lan.IPAddress}}}}' {container}"))
}

#[test]
fn docker_page_works() {
    let lan = Lan::new().unwrap();
    let host1 = docker_host(&lan.host1);
    let host2 = docker_host(&lan.host2);
    host2.ok(&format!("trunkline cluster join {}", host1.ok("trunkline cluster init --quiet")));
    run_page("docs/guides/docker.md", &[&host1, &host2]);

    for client in [&lan.laptop, &lan.host1] {
        assert_serves(client, &lan_address(&host1, "web"), "nginx");
        assert_serves(client, &lan_address(&host1, "jellyfin"), "jellyfin/jellyfin");
        assert_serves(client, "192.168.1.210", "jellyfin/jellyfin");
        assert_serves(client, "192.168.1.211", "nginx");
        assert_serves(client, &lan_address(&host1, "blog-blog-1"), "wordpress");
        assert_serves(client, "192.168.1.10:8080", "wordpress");
    }
    assert!(host1.ok("docker run --rm --network backend busybox ip address").contains("fd00:8::"));
    host1.ok("docker run -d --name api --network app nginx");
    host2.ok("docker run --rm --network app busybox ping -c 1 -w 60 api");
}

#[test]
fn vlans_and_ipv6_page_works() {
    let lan = Lan::new().unwrap();
    lan.router.add_address("eth0", "fe80::1/64").unwrap();
    lan.router.add_address("eth0", "2001:db8:1::1/64").unwrap();
    lan.laptop.add_address("eth0", "2001:db8:1::20/64").unwrap();
    let host = docker_host(&lan.host1);
    run_page("docs/guides/vlans-ipv6.md", &[&host, &Node::boot(&lan.laptop)]);

    assert!(host.ok("docker exec web ip -6 route").contains("default via fe80::1"));

    // If a reader joins a network with the wrong address families, the error names the flag to change.
    for (subnet, hint) in [("fd00:6::/64", "--ipv4=false"), ("10.4.0.0/24", "omit --ipv6")] {
        host.ok(&format!("trunkline network create -o parent=eth0 --subnet {subnet} one"));
        let join = "docker network create -d trunkline-macvlan --ipam-driver trunkline --ipv6 -o network=one one";
        let refused = host.shell(join);
        assert!(refused.stderr.contains(hint), "{refused}");
        host.ok("trunkline network rm one");
    }
}

#[test]
fn host_access_page_works() {
    let lan = Lan::new().unwrap();
    let host = docker_host(&lan.host1);
    host.ok("docker save nginx | podman load");
    run_page("docs/guides/host-access.md", &[&host]);

    assert_serves(&lan.laptop, "192.168.1.10:8080", "nginx");
    assert_serves(&lan.host1, "127.0.0.1:8081", "nginx");

    // If a reader joins without the option, the message names it.
    host.ok("trunkline network create -d overlay -o host_access=true other");
    let refused = host.shell(
        "docker network create -d trunkline-overlay --ipam-driver trunkline other
        docker run --rm --network other busybox true",
    );
    assert!(refused.stderr.contains("-o network=other"), "{refused}");
}

#[test]
fn migration_page_works() {
    const PAGE: &str = "docs/guides/migrate.md";
    let lan = Lan::new().unwrap();
    let host1 = docker_host(&lan.host1);
    let pool = "--subnet 192.168.1.0/24 --gateway 192.168.1.1 --ip-range 192.168.1.224/27";
    host1.ok(&format!("docker network create -d macvlan -o parent=eth0 {pool} lan"));
    host1.ok("docker run -d --name web --network lan --ip 192.168.1.210 --mac-address 02:42:c0:a8:01:d2 nginx");

    host1.ok("docker swarm init --advertise-addr 192.168.1.10");
    for network in ["old-front", "old-back"] {
        host1.ok(&format!("docker network create -d overlay --attachable {network}"));
    }
    host1.ok("docker run -d --name api --network old-front nginx && docker network connect old-back api");

    // The other reader has the page's Compose file without its two changes.
    let host2 = docker_host(&lan.host2);
    let page = read(PAGE);
    let file = page.split("```").find_map(|block| block.strip_prefix("yaml\n")).unwrap();
    host2.write("compose.yaml", &file.replace("trunkline-macvlan", "macvlan").replace("driver: trunkline", ""));
    host2.ok("docker compose up -d");
    run_page(PAGE, &[&host1, &host2]);

    for (host, address) in [(&host1, "192.168.1.210"), (&host2, "192.168.1.211")] {
        assert!(host.ok("trunkline endpoint ls").contains(address));
        assert_serves(&lan.laptop, address, "nginx");
    }
    assert_serves(&lan.host1, "192.168.1.210", "nginx");
}

#[test]
fn overlay_peers_page_works() {
    let lan = Lan::new().unwrap();
    run_page("docs/guides/overlay-peers.md", &[&docker_host(&lan.host1), &docker_host(&lan.host2)]);
}

/// Docker does not see a network from `trunkline network create` until the reader joins it.
#[test]
fn every_page_that_creates_a_network_joins_it_from_docker() {
    for page in
        ["docs/getting-started", "docs/guides", "docs/operations", "docs/recipes"].map(super::list_files).concat()
    {
        let text = read(&page);
        let creates = text.lines().any(|line| line.contains("trunkline network create ") && !line.contains('`'));
        let joins = text.lines().any(|line| line.contains("docker network create") && line.contains("-o network="));
        assert!(!creates || joins || text.contains("docker.md#join-an-existing-network"), "{page}");
    }
}
