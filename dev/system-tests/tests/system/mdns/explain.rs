//! `trunkline explain URL`, on a network without host access.

use std::io::{Read, Write};
use std::net::TcpListener;

use serde_json::Value;
use testkit::until;

use super::{LAN, await_names, create_network, start};
use crate::fixtures::testbed::{Container, Runtime, Testbed};

/// Answers each request on `address` with `status`, until the test ends.
fn serve(container: &Container, address: &str, status: &'static str) {
    let listener = container.netns.enter(|| TcpListener::bind(address).unwrap()).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 512]);
            let _ = stream.write_all(format!("HTTP/1.1 {status}\r\n\r\n").as_bytes());
        }
    });
}

#[test]
fn each_step_of_a_url_is_explained() {
    Testbed::run(Runtime::Docker, |bed| {
        create_network(bed, "lan", LAN);
        let (films, ..) = start(bed, "films", "--publish=80:8096 --publish=81:8000 --publish=127.0.0.1:82:82");
        for address in ["[::]:8096", "[::]:82", "127.0.0.1:83", "0.0.0.0:84"] {
            serve(&films, address, "200 OK");
        }
        serve(&films, "[::]:85", "502 Bad Gateway");
        serve(&films, "[::]:86", "308 Moved\r\nLocation: https://films.local/");
        serve(&films, "0.0.0.0:87", "302 Found\r\nLocation: http://example.com/");
        await_names(bed, "films", "films.local");
        until!(bed.trunkline("explain http://films.local").is_ok());

        let expect = |arguments: &str, cause: Option<&str>, text: &str| {
            let output = bed.daemon.cli(format!("explain --format json {arguments}").split(' ')).unwrap();
            let report: Value = serde_json::from_str(&output.stdout).unwrap();
            assert_eq!((report["cause"].as_str(), output.success()), (cause, cause.is_none()), "{output}");
            assert!(format!("{} {}", report["summary"], report["fix"]).contains(text), "{output}");
        };
        expect("http://Films.local/web", None, "HTTP status 200");
        expect("-4 http://films.local", None, "may block multicast DNS");
        expect("http://flims.local", Some("dns_name_not_found"), "Open http://films.local instead");
        expect("https://films.local", Some("not_listening"), "Open http://films.local instead");
        expect("https://films.local:8096", Some("wrong_protocol"), "Open http://films.local:8096 instead");
        expect("-4 http://films.local:81", Some("not_listening"), "port 8000");
        expect("-4 http://films.local:82", Some("port_closed"), "only on 127.0.0.1");
        expect("-4 http://films.local:83", Some("wrong_listen_address"), "0.0.0.0:83");
        expect("http://films.local:84", None, "Only IPv6 fails");
        expect("http://films.local:87", Some("http_redirect"), "example.com");
        expect("-4 http://films.local:85", Some("http_error"), "502");
        expect("-4 http://films.local:86", Some("not_listening"), "redirects to https://films.local");
        expect("http://localhost:8096", Some("outside_lan"), "subnet");

        bed.trunkline("network update lan -o mdns=false").unwrap();
        expect("http://films.local", Some("name_not_announced"), "-o mdns=true");
    });
}
