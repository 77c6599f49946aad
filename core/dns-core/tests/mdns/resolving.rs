//! Tests the lookups of containers.

use trunkline_dns_core::mdns::{LocalQuestion, Resolution, Sender};

use crate::fixture::{DEVICE, Host, endpoint, ip, response};

fn resolve(host: &mut Host, label: &str, is_ipv6: bool) -> Resolution {
    let client = Sender::of(&endpoint(2, "web", "shop"));
    let now = host.time();
    host.responder.resolve(&LocalQuestion { label: label.into(), is_ipv6 }, &client, now)
}

#[test]
fn missing_name_is_asked_for_twice() {
    let mut host = Host::holding(&[endpoint(2, "web", "shop")]);
    let mut queries = 0;
    for _ in 0..14 {
        assert_eq!(resolve(&mut host, "printer", false), Resolution::Pending);
        queries += host.run(100).len();
    }
    assert_eq!((resolve(&mut host, "printer", true), queries), (Resolution::Missing, 2));
    assert!(host.run(1000).is_empty());
}

#[test]
fn answer_lasts_until_it_expires_or_is_replaced() {
    let mut host = Host::holding(&[endpoint(2, "web", "shop")]);
    for number in [30, 31] {
        host.receive(DEVICE, &response("Printer", ip(number), u32::MAX));
        assert_eq!(resolve(&mut host, "printer", false), Resolution::Found(vec![ip(number)]));
        host.run(1000);
    }

    assert_eq!(resolve(&mut host, "printer", true), Resolution::Pending);
    host.run(200);
    assert_eq!(resolve(&mut host, "printer", true), Resolution::Found(vec![ip(31)]));
    host.run(120_000);
    assert_eq!(resolve(&mut host, "printer", false), Resolution::Pending);
}

#[test]
fn invalid_answers_are_ignored() {
    let mut host = Host::holding(&[endpoint(2, "web", "shop")]);
    for address in ["127.0.0.1", "169.254.169.254", "0.0.0.0", "224.0.0.1", "fe80::1", "::ffff:127.0.0.1"] {
        host.receive(DEVICE, &response("printer", address.parse().unwrap(), 120));
    }
    for from in ["203.0.113.9:5353", "10.0.0.99:40000"] {
        host.receive(from, &response("printer", ip(30), 120));
    }
    assert_eq!(
        [false, true].map(|is_ipv6| resolve(&mut host, "printer", is_ipv6)),
        [Resolution::Pending, Resolution::Pending]
    );
}

#[test]
fn floods_neither_fill_the_lan_nor_keep_an_answer_out() {
    let mut host = Host::holding(&[endpoint(2, "web", "shop")]);
    resolve(&mut host, "printer", false);
    for number in 0..2000 {
        host.receive(DEVICE, &response(&format!("noise{number}"), ip(40), 120));
        resolve(&mut host, &format!("guess{number}"), false);
    }
    assert_eq!(host.run(0).len(), 128);
    assert_eq!(resolve(&mut host, "noise1999", false), Resolution::Missing);

    host.receive(DEVICE, &response("printer", ip(30), 120));
    assert_eq!(resolve(&mut host, "printer", false), Resolution::Found(vec![ip(30)]));
}

#[test]
fn name_in_a_unicast_zone_does_not_wait_for_the_lan() {
    let mut host = Host::holding(&[endpoint(2, "web", "shop")]);
    let now = host.time();
    host.responder.note_unicast("dc", now);
    assert_eq!(resolve(&mut host, "dc", true), Resolution::Unicast);
    assert!(host.run(2000).is_empty());
    assert!(host.responder.is_unicast("dc", host.time()));

    host.responder.forget_unicast("dc");
    assert_eq!(resolve(&mut host, "dc", false), Resolution::Pending);
    assert_eq!(host.run(0).len(), 1);
}
