//! Tests the multicast DNS responder with a simulated clock.

#![allow(clippy::unwrap_used)]

mod fixture;
mod own_responder;
mod resolving;

use std::collections::BTreeMap;

use fixture::{DEVICE, Host, endpoint, ip, probe, query, response, run_together};
use hickory_proto::op::MessageType;
use hickory_proto::rr::{DNSClass, RecordType};
use model::dns::{Availability, DnsEndpoint};

#[test]
fn name_is_probed_three_times_and_announced_twice_and_then_silent() {
    let mut host = Host::new(&[endpoint(2, "web", "shop")]);
    let sent = host.run(3_600_000);
    let kinds: Vec<bool> =
        sent.iter().map(|sent| sent.message.metadata.message_type == MessageType::Response).collect();
    assert_eq!(kinds, [false, false, false, true, true]);
    assert_eq!(sent.iter().map(|later| later.at - sent[0].at).collect::<Vec<_>>(), [0, 250, 500, 750, 1750]);
    assert_eq!(host.responder.due(), None);

    assert_eq!(sent[0].message.authorities[0].data.ip_addr(), Some(ip(2)));
    let announcement = &sent[3].message;
    assert_eq!((announcement.answers[0].dns_class, announcement.answers[0].ttl), (DNSClass::Unknown(0x8001), 120));
    assert_eq!(announcement.additionals[0].record_type(), RecordType::NSEC);
    assert!(sent[3].frame.ends_with(&[0xc0, 12, 0, 1, 0x40]), "the NSEC record lists only the type A");

    host.set(&[]);
    assert_eq!(host.run(5000).iter().flat_map(|sent| sent.records()).collect::<Vec<_>>(), [(ip(2), 0)]);
}

#[test]
fn new_address_is_announced_after_a_goodbye_for_the_old_one() {
    let mut host = Host::holding(&[endpoint(2, "web", "shop")]);
    host.set(&[DnsEndpoint { addresses: vec![ip(3)], ..endpoint(2, "web", "shop") }]);
    let records: Vec<_> = host.run(5000).iter().flat_map(|sent| sent.records()).collect();
    assert_eq!(records, [(ip(2), 0), (ip(3), 120), (ip(3), 120)]);
}

#[test]
fn flood_of_queries_gets_one_multicast_per_second_and_bounded_unicasts() {
    let mut host = Host::holding(&[endpoint(2, "web", "shop")]);
    let mut multicasts = 0;
    for _ in 0..300 {
        host.receive(DEVICE, &query("WEB", 1));
        multicasts += host.run(10).len();
    }
    assert_eq!(multicasts, 4);

    host.run(1000);
    for _ in 0..5000 {
        host.receive("10.0.0.99:40000", &query("web", 1));
    }
    assert_eq!(host.run(0).len(), 200);
}

#[test]
fn repeated_questions_get_one_unicast_and_a_flood_leaves_the_multicast() {
    let mut host = Host::holding(&[endpoint(2, "web", "shop")]);
    let mut message = query("web", 0x8001);
    message.queries = vec![message.queries[0].clone(); 100];
    host.receive(DEVICE, &message);
    assert_eq!(host.run(0).len(), 1);

    for _ in 0..300 {
        host.receive(DEVICE, &query("web", 0x8001));
    }
    assert_eq!(host.run(0).pop().unwrap().to, "224.0.0.251:5353");
}

#[test]
fn known_answer_suppresses_the_response_for_half_of_its_lifetime() {
    let mut host = Host::holding(&[endpoint(2, "web", "shop")]);
    for (ttl, responses) in [(60, 0), (59, 1)] {
        let mut message = query("web", 1);
        message.answers = response("web", ip(2), ttl).answers;
        host.receive(DEVICE, &message);
        assert_eq!(host.run(2000).len(), responses);
    }
}

#[test]
fn unicast_responses_go_only_to_neighbors() {
    let mut host = Host::holding(&[endpoint(2, "web", "shop")]);
    let mut ask = |from: &str, class, wait| {
        host.run(wait);
        host.receive(from, &query("web", class));
        host.run(0).pop()
    };
    assert_eq!(ask(DEVICE, 0x8001, 0).unwrap().to, DEVICE);
    assert_eq!(ask(DEVICE, 0x8001, 30_000).unwrap().to, "224.0.0.251:5353");
    assert_eq!(ask("203.0.113.9:5353", 0x8001, 2000).unwrap().to, "224.0.0.251:5353");
    assert!(ask("203.0.113.9:40000", 1, 2000).is_none());

    let legacy = ask("10.0.0.99:40000", 1, 0).unwrap();
    assert_eq!((legacy.to.as_str(), legacy.records()), ("10.0.0.99:40000", vec![(ip(2), 10)]));
    assert_eq!((legacy.message.metadata.id, legacy.message.queries.len()), (7, 1));
    assert_eq!(legacy.message.answers[0].dns_class, DNSClass::IN);
}

#[test]
fn device_gets_the_name_until_it_says_goodbye() {
    for claim in [probe("web", ip(1)), response("web", ip(1), 120)] {
        let mut host = Host::holding(&[endpoint(2, "web", "shop")]);
        host.receive(DEVICE, &claim);
        assert_eq!(host.run(4000).iter().flat_map(|sent| sent.records()).collect::<Vec<_>>(), [(ip(2), 0)]);
        assert_eq!(host.responder.statuses()[0].conflicts, [("web".to_owned(), ip(1))]);

        assert_eq!(host.run(1000).len(), 1);
        host.receive(DEVICE, &response("web", ip(1), 120));
        assert!(host.run(5000).is_empty());
        host.receive(DEVICE, &response("web", ip(1), 0));
        host.run(2000);
        assert_eq!(host.responder.statuses()[0].held, ["web"]);
    }
}

#[test]
fn restarting_device_meets_no_probe_while_it_probes() {
    let mut host = Host::holding(&[endpoint(2, "web", "shop")]);
    host.receive(DEVICE, &response("web", ip(1), 120));
    host.run(100);

    host.receive(DEVICE, &response("web", ip(1), 0));
    assert!(host.run(600).is_empty());
    for _ in 0..3 {
        host.receive(DEVICE, &probe("web", ip(1)));
        assert!(host.run(250).is_empty());
    }
    assert!(host.run(2000).is_empty());
}

#[test]
fn containers_own_responder_is_neither_a_rival_nor_contradicted() {
    let mut dual = endpoint(2, "web", "shop");
    dual.addresses.push("fd00::2".parse().unwrap());
    let mut host = Host::holding(&[dual]);
    host.receive("10.0.0.2:5353", &probe("web", "fd00::77".parse().unwrap()));
    assert!(host.run(2000).is_empty());

    host.receive("[fe80::99]:5353", &query("web", 1));
    host.receive(DEVICE, &query("web", 1));
    let sent = host.run(2000);
    assert_eq!(sent.iter().map(|sent| sent.to.as_str()).collect::<Vec<_>>(), ["224.0.0.251:5353"]);
    assert!(sent[0].message.additionals.is_empty());
}

#[test]
fn first_host_keeps_a_name_until_its_container_leaves() {
    let mut hosts = [Host::new(&[endpoint(2, "web", "shop")]), Host::new(&[])];
    run_together(&mut hosts, 3000);
    hosts[1].set(&[endpoint(9, "web", "blog")]);
    for _ in 0..100 {
        run_together(&mut hosts, 500);
        assert_eq!(hosts.each_ref().map(Host::web), [Some(vec![ip(2)]), None]);
    }

    hosts[0].set(&[]);
    run_together(&mut hosts, 2000);
    assert_eq!(hosts[1].web(), Some(vec![ip(9)]));
}

#[test]
fn later_address_wins_a_simultaneous_probe() {
    let mut hosts = [Host::new(&[endpoint(2, "web", "shop")]), Host::new(&[endpoint(9, "web", "blog")])];
    run_together(&mut hosts, 30_000);
    assert_eq!(hosts.each_ref().map(Host::web), [None, Some(vec![ip(9)])]);
}

#[test]
fn replicas_on_two_hosts_publish_the_addresses_of_the_ready_ones() {
    let local = |number| endpoint(number, "web", "shop");
    let remote = |number| DnsEndpoint { local: None, ..local(number) };
    let starting = DnsEndpoint { availability: Availability::NotReady, ..local(4) };
    let mut hosts = [Host::new(&[local(2), remote(3), starting]), Host::new(&[remote(2), local(3)])];
    run_together(&mut hosts, 3000);
    assert_eq!(hosts.each_ref().map(Host::web), [Some(vec![ip(2), ip(3)]), Some(vec![ip(2), ip(3)])]);
}

#[test]
fn project_keeps_a_contested_name_through_a_restart_and_a_reboot() {
    let rival = endpoint(3, "web", "blog");
    let restarted = endpoint(4, "web", "shop");
    let mut host = Host::holding(&[endpoint(2, "web", "shop"), rival.clone()]);
    assert_eq!(host.responder.statuses()[1].conflicts, [("web".to_owned(), ip(2))]);
    host.set(std::slice::from_ref(&rival));
    host.run(9000);
    host.set(&[rival.clone(), restarted.clone()]);
    host.run(2000);
    assert_eq!(host.web(), Some(vec![ip(4)]));

    host.set(&[]);
    let mut host = Host::restored(host.responder.owners(), std::slice::from_ref(&rival));
    assert!(host.run(50_000).is_empty());
    host.set(&[rival.clone(), restarted]);
    host.run(2000);
    assert_eq!(host.web(), Some(vec![ip(4)]));

    host.set(&[rival]);
    host.run(12_000);
    assert_eq!((host.web(), host.responder.owners()), (Some(vec![ip(3)]), BTreeMap::new()));
}

#[test]
fn container_cannot_take_the_name_of_another() {
    let remote = model::dns::DnsEndpoint { local: None, ..endpoint(4, "far", "c") };
    let endpoints = [endpoint(1, "web", "a"), endpoint(2, "web", "b"), endpoint(3, "evil", "b"), remote];
    for number in [2, 3, 4] {
        for message in [probe("web", ip(number)), response("web", ip(number), 120)] {
            let mut host = Host::holding(&endpoints);
            host.receive_from_container(number, &message);
            assert_eq!(host.run(5000)[0].records(), [(ip(1), 120)]);
            assert_eq!(host.web(), Some(vec![ip(1)]));
            assert_eq!(host.responder.statuses()[0].conflicts.len(), message.answers.len());

            host.run(120_000);
            assert_eq!(host.responder.statuses()[0].conflicts, []);
        }
    }
}

#[test]
fn root_takes_a_name_from_another_user() {
    let users = model::dns::DnsEndpoint { rootless: true, ..endpoint(1, "web", "user") };
    let mut host = Host::holding(std::slice::from_ref(&users));
    host.set(&[users, endpoint(2, "web", "root")]);
    host.run(2000);
    assert_eq!(host.web(), Some(vec![ip(2)]));
}

#[test]
fn queries_over_ipv6_are_answered_without_a_prefix() {
    let mut web = endpoint(1, "web", "a");
    web.mdns.as_mut().unwrap().link_local = Some("fe80::1".parse().unwrap());
    let mut host = Host::holding(&[web]);
    for (client, destination, ttl) in
        [("[fe80::9]:4000", "[fe80::9]:4000", 10), ("[fe80::9]:5353", "[ff02::fb]:5353", 120)]
    {
        host.receive(client, &query("web", 1));
        let sent = host.run(1000);
        assert_eq!(sent[0].to, destination);
        assert_eq!(sent[0].records(), [(ip(1), ttl)]);
    }
}
