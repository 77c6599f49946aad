//! Tests what `check` and `explain` say about servers that accept connections, but may have no page.

use std::io::{Read, Write};
use std::net::TcpListener;

use testkit::{until, wait_for};

use super::{Container, Server};
use crate::fixtures::dual_stack::DualStackLan;

/// A server, as a function from a request to its response.
type Program = fn(&str) -> &'static str;

const OK: &str = "HTTP/1.1 200 OK\r\n\r\n";
const BAD_GATEWAY: &str = "HTTP/1.1 502 Bad Gateway\r\n\r\n";
const UNAVAILABLE: &str = "HTTP/1.1 503 Service Unavailable\r\n\r\n";
const NEW_VISITOR: &str = "HTTP/1.1 302 Found\r\nSet-Cookie: id=7; Path=/\r\nLocation: /\r\n\r\n";
const MOVED: &str = "HTTP/1.1 302 Found\r\nLocation: /web/\r\n\r\n";

/// Each service with its program, the text that `explain` must print, and whether `check` must warn.
const SERVICES: [(&str, Program, &str, bool); 8] = [
    ("shop", |request| if request.contains("Cookie: id=7\r") { BAD_GATEWAY } else { NEW_VISITOR }, "status 502", true),
    ("films", |request| if request.starts_with("GET /web/ ") { OK } else { MOVED }, "Reachable", false),
    ("login", |_| "HTTP/1.1 401 Unauthorized\r\n\r\n", "Reachable", false),
    ("api", |_| "HTTP/1.1 404 Not Found\r\n\r\n", "status 404. [http_error]", false),
    ("peer", |_| "BitTorrent protocol", "neither HTTP nor HTTPS", false),
    (
        "cloud",
        |request| if request.contains(".local") { "HTTP/1.1 400 Bad\r\n\r\n" } else { OK },
        "rejects the name",
        true,
    ),
    ("loop", |_| MOVED, "in a loop", true),
    ("blog", |_| "HTTP/1.1 301 Moved\r\nLocation: http://localhost:2368/\r\n\r\n", "base URL", true),
];

fn serve(container: &Container, port: u16, program: Program) {
    let listener = container.netns.enter(|| TcpListener::bind(("::", port))).unwrap().unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4096];
            let _ = stream.read(&mut request);
            let _ = stream.write_all(program(&String::from_utf8_lossy(&request)).as_bytes());
        }
    });
}

/// Returns the output of a command without its line breaks.
fn output(server: &Server<'_>, command: &str) -> String {
    let output = server.node.daemon.cli(command.split(' ')).unwrap().to_string();
    Vec::from_iter(output.split_whitespace()).join(" ")
}

#[test]
fn reachable_means_that_a_page_opens() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    for (port, (name, program, ..)) in (8000..).zip(SERVICES) {
        serve(&server.run(name, &format!("-p {port}:80")), 80, program);
    }
    server.node.ok("expose --all");

    let report = wait_for("four warnings", || {
        Some(output(&server, "check")).filter(|it| it.matches("page_failed").count() >= 4)
    });
    let status = output(&server, "status");
    assert!(status.contains("Health: 4 services with a warning"), "{status}");
    for (name, _, verdict, is_reported) in SERVICES {
        let url = format!("http://{name}.local");
        let explained = output(&server, &format!("explain {url}"));
        assert!(explained.contains(verdict), "{explained}");
        assert_eq!(report.contains(&url), is_reported, "{name}: {report}");
    }

    server.node.ok("expose login --scheme https");
    testkit::until!(output(&server, "check").contains("`trunkline expose login --scheme http`"));
    let from_bridge = output(&server, "explain login http://films.local");
    assert!(from_bridge.contains("Unreachable"), "{from_bridge}");

    server.node.docker("pause films");
    let paused = output(&server, "explain http://films.local");
    server.node.docker("unpause films");
    assert!(paused.contains("docker unpause films"), "{paused}");
}

/// Responds like a proxy whose sites `notes` and `wiki` are down, and that has a page for every other name.
fn failing_proxy(request: &str) -> &'static str {
    match request.split("Host: ").nth(1).and_then(|rest| rest.split('.').next()) {
        Some("notes") => BAD_GATEWAY,
        Some("wiki") => UNAVAILABLE,
        _ => OK,
    }
}

/// Responds like a healthy proxy that has only one site with a page, and status 503 for names that are not sites.
fn healthy_proxy(request: &str) -> &'static str {
    match request.split("Host: ").nth(1).and_then(|rest| rest.split('.').next()) {
        Some("shop") => OK,
        Some("api") => "HTTP/1.1 500 Internal Server Error\r\n\r\n",
        _ => UNAVAILABLE,
    }
}

#[test]
fn site_of_a_proxy_is_reported_only_if_its_application_is_down() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.add_lan_to_docker();
    let start = |name: &str, aliases: [&str; 3], program| {
        let flags = aliases.map(|alias| format!("--network-alias {alias}")).join(" ");
        serve(&server.run(name, &format!("--network lan --hostname {name} {flags}")), 80, program);
        for alias in aliases {
            testkit::until!(output(&server, "status --all").contains(&format!("{alias}.local")));
        }
    };

    start("healthy", ["shop", "api", "unused"], healthy_proxy);
    let report = output(&server, "check");
    assert!(!report.contains("page_failed"), "{report}");

    start("failing", ["blog", "notes", "wiki"], failing_proxy);
    let report = wait_for("a warning", || Some(output(&server, "check")).filter(|it| it.contains("page_failed")));
    for (name, is_down) in [("notes", true), ("wiki", true), ("blog", false), ("failing", false), ("unused", false)] {
        assert_eq!(report.contains(&format!("http://{name}.local")), is_down, "{name}: {report}");
    }
    for text in [report, output(&server, "explain http://notes.local")] {
        assert!(text.contains("status 502"), "{text}");
        assert!(!text.contains("allowed hosts"), "{text}");
    }
}

#[test]
fn failed_handshakes_and_reversed_ports_are_named_on_lan() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.add_lan_to_docker();

    // Caddy sends this alert for a name that it has no certificate for.
    serve(&server.run("vault", "--network lan --label trunkline.port=443"), 443, |_| "\x15\x03\x03\x00\x02\x02\x50");
    testkit::until!(output(&server, "check").contains("fails the TLS handshake"));
    let explained = output(&server, "explain https://vault.local");
    assert!(explained.contains("[tls_failed]"), "{explained}");

    // A server with only older cipher suites sends this one, and a browser may still open it.
    serve(&server.run("old", "--network lan --label trunkline.port=443"), 443, |_| "\x15\x03\x03\x00\x02\x02\x28");
    testkit::until!(output(&server, "explain https://old.local").contains("Inconclusive"));

    serve(&server.run("films", "--network lan -p 8096:80"), 8096, |_| OK);
    server.resolve("films");
    for path in ["vault films:80", "vault films:8096", "http://films.local"] {
        let explained = output(&server, &format!("explain -4 {path}"));
        assert!(explained.contains(r#"Replace "8096:80" with "80:8096""#), "{explained}");
    }
}

#[test]
fn port_that_opens_first_does_not_get_the_url_of_a_new_container() {
    let lan = DualStackLan::new();
    let server = Server::start(&lan, "macvlan");
    server.serve("wiki", "-p 8080:8080 -p 9464:9464", 9464);
    until!(server.shell(&server.container("wiki"), "ss -Hltn").contains(":9464"));

    let offer = || server.node.ok("expose --all --dry-run");
    assert!(offer().contains("port 8080"), "{}", offer());
    // After a minute, the closed port is evidence.
    until!(offer().contains("port 9464"));
}
