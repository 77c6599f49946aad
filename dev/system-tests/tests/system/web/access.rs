//! Tests of access control for `trunkline web` and the viewer token.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use serde_json::{Value, json};
use testkit::{Host, Switch, TestDaemon, until};

use super::{bearer, curl, minimal_page, request, serve};
use crate::fixtures::advice;

/// Returns a host at 192.168.1.10 and a laptop on the same LAN.
fn lan() -> (Switch, Host, Host) {
    let switch = Switch::plain().unwrap();
    let host = Host::joined("host", &switch, "192.168.1.10/24").unwrap();
    let laptop = Host::joined("laptop", &switch, "192.168.1.50/24").unwrap();
    (switch, host, laptop)
}

fn sh(daemon: &TestDaemon<'_>, line: &str) -> String {
    let output = daemon.shell(line).unwrap();
    assert!(output.success(), "{output}");
    output.stdout.trim_end().to_owned()
}

#[test]
fn default_server_is_local_unprivileged_and_rejects_other_websites() {
    let (_switch, host, laptop) = lan();
    let daemon = TestDaemon::start(&host).unwrap();
    let server = serve(&daemon, &[]);
    assert_eq!(server.address(), "http://127.0.0.1:9680");
    assert_eq!(curl(&laptop, "http://192.168.1.10:9680/", &[]).status, 0);

    let get = |path: &str, flags: &[&str]| curl(&host, &format!("{}{path}", server.address()), flags);
    let token = bearer(server.token());
    let cases: [(&str, &[&str], u16); 11] = [
        ("/", &[], 200),
        ("/api/topology", &[], 200),
        ("/api/stats", &["-H", &token], 200),
        ("/", &["-H", "Host: rebound.example:9680"], 403),
        ("/api/topology", &["-H", "Host: rebound.example:9680"], 403),
        ("/api/topology", &["-H", "Origin: http://evil.example", "-H", &token], 403),
        ("/api/explain", &["-d", "{}"], 401),
        ("/api/explain", &["-d", &"x".repeat(5000), "-H", &token], 413),
        ("/api/topology", &["-X", "DELETE", "-H", &token], 405),
        ("/api/../v1/networks", &["-H", &token], 404),
        ("/../../etc/passwd", &[], 404),
    ];
    for (path, flags, status) in cases {
        let reply = get(path, flags);
        assert_eq!(reply.status, status, "{path} {flags:?}: {reply:?}");
        let policy = reply.header("content-security-policy");
        assert!(policy.starts_with("default-src 'none';"), "{path}: {policy}");
        assert!(!policy.contains("unsafe"), "{path}: {policy}");
        assert_eq!(reply.header("x-content-type-options"), "nosniff", "{path}");
    }

    let mut threads = std::fs::read_dir(format!("/proc/{}/task", server.pid())).unwrap();
    assert!(threads.all(|thread| {
        let status = std::fs::read_to_string(thread.unwrap().path().join("status")).unwrap();
        let ids = "\t65534".repeat(4);
        [format!("Uid:{ids}"), format!("Gid:{ids}"), "CapPrm:\t0000000000000000".into(), "NoNewPrivs:\t1".into()]
            .iter()
            .all(|line| status.contains(line))
    }));
}

#[test]
fn token_unlocks_details_until_it_is_replaced() {
    let (_switch, host, _laptop) = lan();
    let mut daemon = TestDaemon::start(&host).unwrap();
    sh(&daemon, "trunkline network create --subnet 10.1.0.0/24 -o parent=eth0 -o probe=false lan");
    sh(&daemon, "trunkline run -d --name web --net lan --ip 10.1.0.5 sleep 3600");
    let server = serve(&daemon, &[]);
    let get = |path: &str, flags: &[&str]| curl(&host, &format!("{}{path}", server.address()), flags);
    let token = bearer(server.token());

    host.set_down("eth0").unwrap();
    let on_map = |flags: &[&str]| get("/api/topology", flags).json()["hosts"][0].clone();
    until!(on_map(&["-H", &token])["interfaces"][0]["findings"][0]["problem"].to_string().contains("eth0"));
    // Without the token, the map has no interfaces, so the finding belongs to the host.
    until!(on_map(&[])["findings"][0]["problem"] == "run with sudo for details");
    let full = get("/api/topology", &["-H", &token]).json();
    let public = get("/api/topology", &[]).json();
    assert_eq!(public["endpoints"][0]["addresses"], json!(["10.1.0.5/24"]));
    for private in ["/endpoints/0/mac", "/endpoints/0/interface", "/hosts/0/interfaces/0", "/events/0"] {
        let is_shown = |topology: &Value| topology.pointer(private).is_some_and(|value| !value.is_null());
        assert_eq!((is_shown(&full), is_shown(&public)), (true, false), "{private}");
    }
    assert!(!public.to_string().contains(daemon.state_dir().to_str().unwrap()), "{public}");
    let explain = ["-H", &token, "--json", r#"{"source": "web", "destination": "10.1.0.9"}"#];
    assert_eq!(get("/api/explain", &explain).json()["verdict"], "unreachable");

    daemon.stop().unwrap();
    assert_eq!(get("/api/topology", &["-H", &token]).status, 502);
    daemon.launch().unwrap();
    assert_eq!(sh(&daemon, "trunkline web token"), server.token());
    assert_eq!(sh(&daemon, &format!("stat -c %a {}/viewer-token", daemon.state_dir().display())), "600");

    let replacement = sh(&daemon, "trunkline web token --rotate");
    assert_eq!(get("/api/topology", &["-H", &bearer(&replacement)]).status, 200);
    for error in [get("/api/topology", &["-H", &token]), get("/api/explain", &["-d", "{}"])] {
        // The test already runs as root.
        assert_eq!(sh(&daemon, &advice::arguments(&error.body, "sudo ")), replacement);
    }
    for wrong in [server.token(), &replacement[..63], &format!("{replacement}0"), ""] {
        for path in ["/api/topology", "/api/stats"] {
            assert_eq!(get(path, &["-H", &bearer(wrong)]).status, 401, "{path} {wrong}");
        }
    }
    assert!(!daemon.log().contains(server.token()));
    assert!(!daemon.log().contains(&replacement));
}

/// Tries every operation of the API, so that routes added later are covered too.
#[test]
fn token_allows_no_other_operation() {
    let host = Host::new("host").unwrap();
    let daemon = TestDaemon::start(&host).unwrap();
    let token = bearer(&sh(&daemon, "trunkline web token"));
    let document = request(&daemon, "public.sock", "/v1/openapi.json", &[]).json();
    let mut allowed = Vec::new();
    for (path, operations) in document["paths"].as_object().unwrap() {
        for method in operations.as_object().unwrap().keys().map(|method| method.to_uppercase()) {
            if request(&daemon, "public.sock", path, &["-g", "-X", &method, "-H", &token]).status != 403 {
                allowed.push(format!("{method} {path}"));
            }
        }
    }
    assert_eq!(allowed, ["POST /v1/explain", "GET /v1/stats", "GET /v1/topology"]);
    assert_eq!(request(&daemon, "public.sock", "/v1/viewer-token", &["-X", "POST"]).status, 403);
}

#[test]
fn other_addresses_require_tls_and_the_token() {
    let (_switch, host, laptop) = lan();
    let daemon = TestDaemon::start(&host).unwrap();
    let state = tempfile::tempdir().unwrap();
    let flags = ["--listen", "192.168.1.10:9680", "--state-dir", state.path().to_str().unwrap()];
    let server = serve(&daemon, &flags);
    let pem = state.path().join("self-signed.pem").display().to_string();
    let fingerprint = sh(&daemon, &format!("openssl x509 -in {pem} -noout -fingerprint -sha256 | cut -d= -f2"));
    assert!(fingerprint.len() == 95, "{}", server.banner());
    assert!(server.banner().contains(&fingerprint), "{}", server.banner());

    let token = bearer(server.token());
    let status = |path: &str, flags: &[&str]| {
        curl(&laptop, &format!("https://192.168.1.10:9680{path}"), &[&["--cacert", &pem], flags].concat()).status
    };
    assert_eq!([status("/", &[]), status("/api/topology", &["-H", &token])], [200, 200]);
    for flags in [&[][..], &["-H", "Host: localhost"], &["-H", "Authorization: x"], &["-H", "Authorization;"]] {
        assert_eq!([status("/api/topology", flags), status("/api/stats", flags)], [401, 401], "{flags:?}");
    }
    assert_eq!(curl(&laptop, "http://192.168.1.10:9680/api/topology", &["-H", &token]).status, 0);

    drop(server);
    assert!(serve(&daemon, &flags).banner().contains(&fingerprint), "the saved certificate is reused");
    let given = serve(&daemon, &["--tls-cert", &pem, "--tls-key", &pem]);
    assert!(given.banner().contains(&fingerprint));
    assert!(given.url().starts_with("https://127.0.0.1:"));

    let default_fingerprint = || {
        let server = serve(&daemon, &["--listen", "192.168.1.10:9680"]);
        server.banner().lines().find(|line| line.contains("fingerprint")).unwrap().to_owned()
    };
    assert_eq!(default_fingerprint(), default_fingerprint());
}

#[test]
fn slow_clients_are_limited_and_disconnected() {
    let host = Host::new("host").unwrap();
    let daemon = TestDaemon::start(&host).unwrap();
    let server = serve(&daemon, &[]);
    let unfinished = [
        "GET / HTTP/1.1\r\nHost: local",
        "POST /api/explain HTTP/1.1\r\nHost: localhost\r\nAuthorization: x\r\nContent-Length: 9\r\n\r\n{",
    ];
    let connect = |n: usize| {
        let mut stream = TcpStream::connect("127.0.0.1:9680").unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(180))).unwrap();
        stream.write_all(unfinished[n % 2].as_bytes()).unwrap();
        stream
    };
    let slow: Vec<TcpStream> = host.enter(|| (0..32).map(connect).collect()).unwrap();
    assert_eq!(curl(&host, server.address(), &[]).status, 0);
    assert_eq!(curl(&host, server.address(), &["--interface", "127.0.0.2"]).status, 200);
    for mut stream in slow {
        stream.read_to_end(&mut Vec::new()).unwrap();
    }
    until!(curl(&host, server.address(), &[]).status == 200);
}

#[test]
fn bad_settings_fail_with_a_clear_error() {
    let host = Host::new("host").unwrap();
    let daemon = TestDaemon::start(&host).unwrap();
    let page = minimal_page();
    let page = page.path().display();
    for (flags, expected) in [
        ("--assets /nonexistent".to_owned(), "cargo xtask web"),
        (format!("--assets {page} --listen 192.0.2.1:9680"), "failed to listen on 192.0.2.1:9680"),
        (format!("--assets {page} --tls-cert /dev/null --tls-key /dev/null"), "no PEM certificate"),
    ] {
        let output = daemon.cli(format!("web {flags}").split(' ')).unwrap();
        assert!(output.code() == Some(1), "{output}");
        assert!(output.stderr.contains(expected), "{output}");
    }
}
