//! Runs the pages about `trunkline expose`, and tests it with a terminal, Podman and the package's removal.

use testkit::{Host, Lan, until, until_eq};

use super::clusters::CADDY_IMAGE;
use super::lan::Node;
use super::runner::run_page;
use super::{read, tailnet};
use crate::fixtures::{advice, recipes};

fn opens(client: &Node<'_>, url: &str, page: &str) {
    until_eq(url, &page, || client.shell(&format!("curl -m 5 {url}")).stdout.trim().to_owned());
}

#[test]
fn guide_works_and_nothing_depends_on_the_package() {
    const PAGE: &str = "docs/guides/expose.md";
    let lan = Lan::new().unwrap();
    let host = Node::with_package(&lan.host1);
    let laptop = Node::with_mdns(&lan.laptop);
    host.start_docker();
    host.machine.start_sample_projects().unwrap();

    run_page(PAGE, &[&host, &laptop]);

    // Only a person at a terminal can agree.
    assert!(host.ok("echo y | trunkline setup").contains("http://paperless.local"));
    assert_eq!(host.ok("trunkline endpoint ls --quiet"), "");
    host.ok("echo y | script -qec 'trunkline setup' /dev/null");
    opens(&laptop, "http://paperless.local", "Paperless");

    host.machine.import_busybox("podman").unwrap();
    for page in ["first", "second"] {
        let server = recipes::serve(3000, page);
        let flags = "--replace --stop-timeout 0 --name wiki -p 3000:3000";
        host.ok(&format!("podman run -d {flags} docker.io/library/busybox sh -c '{server}'"));
        if page == "first" {
            // Docker's forwarding policy also closes the old URLs of Podman's containers.
            until!(host.shell("trunkline check").to_string().contains("expose_blocked"));
            assert!(!laptop.shell("curl -m 2 http://192.168.1.10:3000").success());
            for direction in ["-i podman0", "-o podman0"] {
                host.ok(&advice::command(&read(PAGE), direction));
            }
        }
        opens(&laptop, "http://wiki.local", page);
    }

    // Docker sees no container on `lan`, and then never calls the plugin again.
    host.ok("docker network prune -f && systemctl stop docker");
    for (command, status) in [("trunkline check", 3), ("trunkline expose", 0)] {
        let output = host.shell(command);
        assert_eq!(output.code(), Some(status), "{output}");
        assert!(output.to_string().contains("hint: start Docker"), "{output}");
    }
    assert_eq!(host.ok("systemctl show -P ActiveState docker"), "inactive");
    host.ok("systemctl start docker");
    let restarted = host.shell("trunkline check").to_string();
    assert!(!restarted.contains("hint: start Docker"), "{restarted}");
    opens(&laptop, "http://paperless.local", "Paperless");

    // Removing the package returns the leases, and keeps the choices for the next installation.
    host.ok("trunkline expose paperless --name papers && trunkline expose --undo wiki");
    opens(&laptop, "http://papers.local", "Paperless");
    assert!(lan.leases().contains("paper"), "{}", lan.leases());
    let removal = host.ok("dpkg -r trunkline 2>&1");
    assert!(!removal.contains("warning: interface"), "{removal}");
    until!(!lan.leases().contains("paper"));
    host.install_package();
    opens(&laptop, "http://papers.local", "Paperless");
    assert!(!host.ok("trunkline expose --all").contains("http://wiki.local"));

    host.ok("dpkg -P trunkline");
    assert!(!host.ok("ip link; ip rule; nft list tables").contains("expose"));
    opens(&laptop, "http://192.168.1.10:8000", "Paperless");
}

#[test]
fn recipes_give_https_and_names_over_a_vpn() {
    let lan = Lan::new().unwrap();
    let remote = Host::new("remote").unwrap();
    lan.router.forward().unwrap();
    lan.router.wire("wan", &remote, "eth0").unwrap();
    lan.router.add_address("wan", "198.51.100.1/24").unwrap();
    remote.add_address("eth0", "198.51.100.7/24").unwrap();
    remote.add_route("192.168.1.10/32", "198.51.100.1").unwrap();

    let host = Node::with_mdns(&lan.host1);
    host.install_package();
    host.start_docker();
    host.machine.start_sample_projects().unwrap();
    host.ok("trunkline expose --all");
    host.ok(CADDY_IMAGE);
    host.machine.import_image("vaultwarden/server", &[], &recipes::serve(80, "Vaultwarden")).unwrap();
    run_page("docs/recipes/https.md", &[&host]);

    let client = Node::with_mdns(&remote);
    let _tailnet = tailnet::connect("wg0", &[(&remote, "198.51.100.7"), (&lan.host1, "192.168.1.10")]);
    let subnet_route = "wg set wg0 peer $(wg show wg0 peers) allowed-ips 100.64.0.2,192.168.1.0/24
        ip route add 192.168.1.0/24 dev wg0 table 52";
    remote.run("sh", ["-ec", subnet_route]).unwrap();
    run_page("docs/recipes/names-over-vpn.md", &[&host, &client]);
}
