//! Tests which ports of the host each address leads to.

use model::PortProtocol;
use trunkline_expose::{Decision, Lan, Listener, Target, named_ports, plan};

use super::{Server, assert_urls};

/// Returns the host's ports of each of the containers in `lines` that `--all` exposes, such as `a 1 2, b 3`.
fn shares(lines: &[&str]) -> String {
    let mut server = Server::with(lines);
    server.run("--all").unwrap();
    server.shares(&Server::lan())
}

impl Server {
    fn shares(&self, lan: &Lan) -> String {
        let mut described = Vec::new();
        for service in plan(&self.containers, &self.choices, lan).iter().filter(|it| it.decision == Decision::Expose) {
            let ports = service.published.iter().flat_map(|ports| ports.host_ports()).map(|port| format!(" {port}"));
            described.push(format!("{}{}", service.container.key(), String::from_iter(ports)));
        }
        described.join(", ")
    }
}

fn lan_with_socket(protocol: PortProtocol, port: u16, container: Option<&str>) -> Lan {
    let listener = Listener { protocol, port, container: container.map(str::to_owned), is_new: false };
    Lan { listeners: vec![listener], ..Server::lan() }
}

#[test]
fn guess_follows_the_conventions_of_port_numbers() {
    assert_urls(
        "a 1:3000 80:9000 -> http://a.local 9000
         b 443:9000 -> https://b.local 9000
         c 80:8443 -> http://c.local 8443
         d 1:443 2:9000 -> http://d.local 9000
         e 9000-9006:9000-9006 -> http://e.local 9000
         f 9000-9007:9000-9007
         g 1:1023
         h 1:1024 -> http://h.local 1024
         i 1:80 1:80/udp -> http://i.local 80
         j 1:8443 1:8443/udp -> https://j.local 8443
         k 1:80/udp
         code-server 1:443 -> https://code-server.local 443",
    );
}

#[test]
fn first_use_of_a_number_wins_on_the_address() {
    for (line, expected) in [
        ("a 9925:9000", "80>9925 9925>9925 9000>9925"),
        ("a 80:80 81:81 trunkline.port=81", "80>81 81>81"),
        ("a 1:80 80:80", "80>80 1>1"),
        ("a 1:80 80:80/udp", "80>1 1>1 80>80"),
        ("a 3000:4000 4000:3000", "80>4000 3000>3000 4000>4000"),
        ("a 1:80 100-116:200-216", "80>1 1>1 100>100"),
        ("a 1:80 127.0.0.1:2:22 3:3/sctp", "80>1 1>1"),
    ] {
        let server = Server::with(&[line]);
        let target = Target::of_service(&plan(&server.containers, &server.choices, &Server::lan())[0]);
        let pairs = target.exposed.forwards.iter().map(|it| format!("{}>{}", it.port, it.host_port));
        assert_eq!(Vec::from_iter(pairs).join(" "), expected, "{line}");
    }
}

#[test]
fn endpoint_describes_its_service() {
    let mut server = Server::with(&["media/films 192.168.1.10:1:8443 id=f1"]);
    server.run("--name=cockpit --port=9090").unwrap();
    let services = plan(&server.containers, &server.choices, &Server::lan());

    let films = Target::of_service(&services[0]);
    assert_eq!(films.name(), "media-films-1");
    assert_eq!(films.container.id.unwrap().as_str(), "f1");
    assert_eq!(films.options.labels.project(), Some("media"));
    assert_eq!((films.options.web_port, films.options.web_scheme), (Some(8443), Some(model::web::Scheme::Https)));
    assert_eq!(films.exposed.forwards[0].host_address, Some([192, 168, 1, 10].into()));

    let cockpit = named_ports(&services, &server.choices, &Server::lan()).remove(0).target;
    assert_eq!((cockpit.name(), cockpit.aliases[0].as_str()), ("cockpit", "cockpit"));
}

#[test]
fn containers_in_one_namespace_divide_its_ports() {
    for (lines, expected) in [
        (&["vpn 1:80 2:9000", "a behind=vpn"][..], "a 1 2"),
        (&["vpn 1:80 2:9000", "a behind=vpn declares=80", "b behind=vpn declares=9000"], "a 1, b 2"),
        (&["vpn 1:80", "a behind=vpn", "tunnel behind=vpn"], "a 1"),
        (&["vpn 1:80", "a behind=vpn podman"], "vpn 1"),
        (&["vpn 1:80 id=0123456789abcdef", "a behind=0123456789ab"], "a 1"),
        (&["vpn 1:80", "p/a behind=vpn declares=80 com.docker.compose.oneoff=True"], "vpn 1"),
        (&["p/vpn 1:80", "p/a behind=p-vpn-1 declares=80 stopped"], "p/a 1"),
        (&["wiki 1:80", "a behind=wiki image=other"], "wiki 1"),
        (&["router 1:80 net_admin", "a behind=router declares=80"], "a 1"),
    ] {
        assert_eq!(shares(lines), expected, "{lines:?}");
    }
}

#[test]
fn refusal_in_a_namespace_closes_every_port_that_may_be_its_own() {
    let refusing = "b behind=o trunkline.expose=false";
    for (lines, expected) in [
        (&["o 1:80 image=vpn trunkline.expose=false", "a behind=o declares=80"][..], ""),
        (&["o 1:80 image=vpn", "a behind=o declares=80", "b behind=o declares=80 trunkline.expose=false"], ""),
        (&["o 1:80 2:9000 declares=80", refusing], "o 1"),
        (&["o 1:80 declares=80 image=vpn", refusing], ""),
        (&["o 1:80 declares=80 net_admin", refusing], ""),
    ] {
        assert_eq!(shares(lines), expected, "{lines:?}");
    }
}

#[test]
fn unclaimed_port_stays_with_the_application_that_has_no_other_page() {
    let mut server =
        Server::with(&["vpn 1:80 2:9000 3:6881", "a behind=vpn declares=80", "b behind=vpn declares=6881"]);
    server.run("--all").unwrap();
    server.choices.containers.extend(["a", "b"].map(|name| (name.to_owned(), name.to_owned())));
    assert_eq!(server.shares(&Server::lan()), "a 1, b 2 3");
}

#[test]
fn container_on_the_hosts_network_gets_no_port_of_another() {
    let own = "a network=host declares=80 id=a1";
    assert_eq!(shares(&[own, "db 80:5432"]), "");
    assert_eq!(shares(&[own, "db 80:5432 stopped", "local 127.0.0.1:80:80"]), "a 80");
    assert_eq!(shares(&[own, "b 1:80 declares=80 trunkline.expose=false"]), "a 80");
    assert_eq!(shares(&[own, "b network=host declares=80"]), "a 80, b 80");

    let mut server = Server::with(&[own, "b network=host declares=80 trunkline.expose=false"]);
    server.run("--all").unwrap();
    assert_eq!(server.shares(&Server::lan()), "");
    assert_eq!(server.shares(&lan_with_socket(PortProtocol::Udp, 80, Some("a1"))), "");
    assert_eq!(server.shares(&lan_with_socket(PortProtocol::Tcp, 80, Some("a1"))), "a 80");
}

#[test]
fn named_port_is_refused_if_a_container_that_was_left_out_listens_on_it() {
    let mut server = Server::with(&["b network=host id=b1 trunkline.expose=false", "c 1:80 trunkline.expose=false"]);
    server.run("--name=alias --port=9090").unwrap();
    for (port, container, expected) in [(9090, Some("b1"), Some("b")), (9091, Some("b1"), None), (9090, None, None)] {
        let lan = lan_with_socket(PortProtocol::Tcp, port, container);
        let named = named_ports(&plan(&server.containers, &server.choices, &lan), &server.choices, &lan).remove(0);
        assert_eq!(named.refused_by.as_deref(), expected);
        assert_eq!(named.target.exposed.forwards.is_empty(), expected.is_some());
    }
}
