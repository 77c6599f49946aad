//! Tests the responses to encoded DNS queries.

#![allow(clippy::unwrap_used, clippy::panic, reason = "tests panic on unexpected results")]

use std::net::{IpAddr, Ipv4Addr};

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::{Name, RData, RecordType};
use model::dns::{Availability, DnsEndpoint, LocalDnsEndpoint};
use model::{EndpointId, NamespaceId};
use proptest::prelude::*;
use trunkline_dns_core as dns_core;
use trunkline_dns_core::{Client, Domain, Overrides, Rejected, Reply, Table, is_response_to};

/// Responds to an encoded message as the server does.
fn reply(table: &Table, domain: &Domain, message: &[u8], client: Client<'_>, tcp: bool) -> Reply {
    match dns_core::Query::parse(message, tcp) {
        Ok(query) => dns_core::reply(table, domain, &query, client),
        Err(Rejected(response)) => response.map_or(Reply::Drop, Reply::Answer),
    }
}

fn servfail(message: &[u8]) -> Option<Vec<u8>> {
    dns_core::Query::parse(message, false).ok()?.servfail()
}

fn endpoint(number: u8, name: &str, network: &str, addresses: &[&str]) -> DnsEndpoint {
    let addresses = addresses.iter().map(|a| a.parse().unwrap()).collect();
    let remote = DnsEndpoint::new(EndpointId::from_entropy([number; 32]), name.into(), network.into(), addresses);
    DnsEndpoint { local: Some(LocalDnsEndpoint::default()), ..remote }
}

/// Builds a table with networks `lan` and `back.end`. Each has its own `web` container, and `db` is on both.
fn table() -> Table {
    let sandbox = Some(NamespaceId { device: 4, inode: 7, boot: "b".into(), user: None });
    let mut table = Table::default();
    table.put(endpoint(1, "web", "lan", &["10.0.0.2", "fd00::2"]));
    table.put(DnsEndpoint { sandbox: sandbox.clone(), ..endpoint(2, "db", "lan", &["10.0.0.3"]) });
    table.put(endpoint(3, "Web", "back.end", &["10.1.0.2"]));
    let aliases = vec!["primary".into(), "web".into()];
    table.put(DnsEndpoint { sandbox, aliases, ..endpoint(4, "db", "back.end", &["10.1.0.3"]) });
    let pods = vec!["login.example.com".to_owned(), "db.back.end".to_owned()];
    table.put(DnsEndpoint { aliases: pods.clone(), restricted: pods, ..endpoint(5, "pod", "lan", &["10.0.0.5"]) });
    let aliases = vec!["api.example.com".into(), "web.back.end".into(), "api.corp.internal".into()];
    table.put(DnsEndpoint { aliases, ..endpoint(6, "api", "lan", &["10.0.0.6"]) });
    table.put(DnsEndpoint { hidden: true, ..endpoint(7, "safe", "vault", &["10.2.0.7"]) });
    table
}

fn question(name: &str, kind: RecordType, edns: Option<(u8, u16)>) -> Vec<u8> {
    let mut message = Message::new(7, MessageType::Query, OpCode::Query);
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind));
    let Some((version, size)) = edns else { return message.to_vec().unwrap() };
    message.edns.insert(Edns::new()).set_version(version);
    // Patch the payload size into the encoded OPT record, because `Edns` rounds small values up to 512.
    let mut bytes = message.to_vec().unwrap();
    let offset = bytes.len() - 8;
    bytes[offset..offset + 2].copy_from_slice(&size.to_be_bytes());
    bytes
}

fn mnemonic(code: ResponseCode) -> String {
    // BADVERS shares its numeric value with BADSIG, so the decoder cannot distinguish them.
    if u16::from(code) == u16::from(ResponseCode::BADVERS) {
        "BADVERS".into()
    } else {
        format!("{code:?}").to_uppercase()
    }
}

const fn on_lan(last: u8) -> Client<'static> {
    Client::Endpoint { network: "lan", address: IpAddr::V4(Ipv4Addr::new(10, 0, 0, last)), internal: false }
}

const WEB: Client<'_> = on_lan(2);
const DB: Client<'_> = on_lan(3);

fn records(answer: &[u8]) -> Vec<String> {
    let message = Message::from_vec(answer).unwrap();
    // `RData`'s `Display` uses `once_cell`, which fails to link unless some crate enables its `std` feature.
    let format = |data: &RData| match data {
        RData::A(address) => address.to_string(),
        RData::AAAA(address) => address.to_string(),
        RData::PTR(name) => name.to_ascii(),
        RData::CNAME(name) => name.to_ascii(),
        other => panic!("unexpected record type {}", other.record_type()),
    };
    message.answers.iter().map(|record| format(&record.data)).collect()
}

/// Summarizes a reply as its answer records or its error code. A forwarded query shows its fallback, if it has one.
fn describe(reply: Reply) -> String {
    match reply {
        Reply::Answer(answer) => {
            let header = Message::from_vec(&answer).unwrap().metadata;
            assert!(header.message_type == MessageType::Response);
            assert!(header.recursion_desired);
            assert!(header.id == 7);
            match header.response_code {
                _ if header.truncation => "TC".into(),
                ResponseCode::NoError => records(&answer).join(" "),
                other => mnemonic(other),
            }
        }
        Reply::Forward(Overrides { if_missing: Some(answer), .. }) => {
            format!("Forward or [{}]", describe(Reply::Answer(answer)))
        }
        Reply::Forward(Overrides { if_found: Some(_), .. }) => "Forward, but hide the answer".into(),
        Reply::Forward(_) => "Forward".into(),
        Reply::Drop => "Drop".into(),
    }
}

fn resolve(client: Client<'_>, name: &str, kind: RecordType) -> String {
    describe(reply(&table(), &Domain::default(), &question(name, kind, None), client, false))
}

#[test]
fn client_resolves_only_names_on_its_networks() {
    for (client, name, expected) in [
        (WEB, "web", "10.0.0.2"),
        (WEB, "WEB.lan", "10.0.0.2"),
        (WEB, "web.internal", "10.0.0.2"),
        (WEB, "web.lan.internal", "10.0.0.2"),
        (WEB, "db", "10.0.0.3"),
        // Names on networks that the client has not joined are hidden.
        (WEB, "primary", "Forward"),
        (WEB, "db.back.end", "Forward"),
        (WEB, "web.back.end.internal", "Forward, but hide the answer"),
        (WEB, "nobody.back.end.internal", "Forward"),
        (WEB, "vault.internal", "Forward or [NXDOMAIN]"),
        (Client::External, "safe.vault.internal", "REFUSED"),
        (Client::External, "vault.internal", "NXDOMAIN"),
        (Client::External, "7.0.2.10.in-addr.arpa", "REFUSED"),
        // A client on both networks resolves names and aliases from both.
        (DB, "primary", "10.1.0.3"),
        (DB, "web.back.end", "10.1.0.2 10.1.0.3"),
        (DB, "web.lan", "10.0.0.2"),
        // Docker Swarm's names for the replicas of a service follow the same rules.
        (DB, "tasks.web", "10.0.0.2 10.1.0.2 10.1.0.3"),
        (DB, "tasks.web.lan.internal", "10.0.0.2"),
        (WEB, "tasks.primary", "Forward"),
        (WEB, "tasks.login.example.com", "Forward"),
        (Client::External, "db.back.end.internal", "10.1.0.3"),
        (Client::External, "db.internal", "10.0.0.3 10.1.0.3"),
    ] {
        assert_eq!(resolve(client, name, RecordType::A), expected, "{name} for {client:?}");
    }
}

#[test]
fn shared_name_resolves_to_its_most_available_endpoints() {
    use Availability::{HostDown, NotReady, Ready};
    for (states, expected) in [
        ([Ready, NotReady, Ready], "10.0.0.10 10.0.0.12"),
        ([HostDown, Ready, NotReady], "10.0.0.11"),
        ([NotReady, HostDown, NotReady], "10.0.0.10 10.0.0.12"),
        ([HostDown; 3], "10.0.0.10 10.0.0.11 10.0.0.12"),
    ] {
        let mut table = table();
        for (number, availability) in (10..).zip(states) {
            let replica = endpoint(number, &format!("shop{number}"), "lan", &[&format!("10.0.0.{number}")]);
            table.put(DnsEndpoint { aliases: vec!["shop".into()], availability, ..replica });
        }
        // A ready endpoint that the client cannot see is no answer.
        table.put(endpoint(20, "shop", "other", &["10.5.0.20"]));
        let resolve =
            |name| describe(reply(&table, &Domain::default(), &question(name, RecordType::A, None), WEB, false));
        assert_eq!(["shop", "tasks.shop", "shop.lan.internal"].map(resolve), [expected; 3], "{states:?}");
        assert_eq!(["shop10", "shop11"].map(resolve), ["10.0.0.10", "10.0.0.11"], "{states:?}");
    }
}

#[test]
fn short_names_stay_within_a_namespace() {
    let mut table = table();
    for (number, namespace, name) in [
        (10, "default", "shop"),
        (11, "dev", "shop"),
        (12, "prod", "shop"),
        (13, "prod", "mail"),
        (14, "dev", "cache"),
        (15, "prod", "cache"),
        (16, "dev", "mail.prod"),
    ] {
        let id = endpoint(number, &format!("id{number}"), "lan", &[&format!("10.0.0.{number}")]);
        table.put(DnsEndpoint { aliases: vec![name.into()], namespace: Some(namespace.into()), ..id });
    }
    for (number, name) in [(17, "wiki"), (18, "www.example.com"), (19, "mail")] {
        let id = endpoint(number, &format!("id{number}"), "lan", &[&format!("10.0.0.{number}")]);
        table.put(DnsEndpoint { aliases: vec![name.into()], namespace: Some("alice".into()), rootless: true, ..id });
    }
    // A user who is called like a namespace changes none of its answers.
    let namesake = endpoint(20, "shop", "lan", &["10.0.0.20"]);
    table.put(DnsEndpoint { namespace: Some("prod".into()), rootless: true, ..namesake });
    let default = on_lan(10);
    let dev = on_lan(11);
    let prod = on_lan(12);
    let resolve =
        |client, name, kind| describe(reply(&table, &Domain::default(), &question(name, kind, None), client, false));
    for (client, name, expected) in [
        (dev, "shop", "10.0.0.11"),
        (prod, "tasks.shop.lan.internal", "10.0.0.12"),
        (dev, "shop.prod.lan.internal", "10.0.0.12"),
        (dev, "shop.default.lan.internal", "10.0.0.10"),
        // Containers without a namespace are visible from all of them.
        (dev, "web", "10.0.0.2"),
        // A name never falls back to another namespace.
        (dev, "mail.lan.internal", "Forward or [NXDOMAIN]"),
        (default, "mail", "Forward"),
        // A namespace cannot shadow a top-level domain, and a dotted name cannot shadow another namespace.
        (prod, "shop.dev", "Forward"),
        (WEB, "mail.prod.lan.internal", "10.0.0.13"),
        // Clients without a namespace get the default one, or else the only one that has the name.
        (WEB, "shop", "10.0.0.10"),
        (WEB, "mail", "10.0.0.13"),
        (WEB, "cache", "Forward"),
        (Client::External, "cache.dev.lan.internal", "10.0.0.14"),
        // Only their own user gets the names of rootless containers without asking for that user's.
        (on_lan(18), "wiki", "10.0.0.17"),
        (WEB, "wiki.alice.lan.internal", "10.0.0.17"),
        (WEB, "wiki", "Forward"),
        (WEB, "www.example.com", "Forward"),
    ] {
        assert_eq!(resolve(client, name, RecordType::A), expected, "{name} for {client:?}");
    }
    for client in [prod, dev, WEB] {
        assert_eq!(resolve(client, "13.0.0.10.in-addr.arpa", RecordType::PTR), "mail.prod.lan.internal.");
    }
    assert_eq!(resolve(prod, "mail.prod.lan.internal", RecordType::A), "10.0.0.13");
}

#[test]
fn dotted_names_do_not_shadow_public_names_or_other_networks() {
    for (name, expected) in [
        ("login.example.com", "Forward"),
        ("login.example.com.lan", "Forward"),
        ("login.example.com.dns.trunkline", "NXDOMAIN"),
        ("login.example.com.lan.internal", "10.0.0.5"),
        ("db.back.end.internal", "10.1.0.3"),
        ("web.back.end.internal", "10.1.0.2 10.1.0.3"),
        // An operator's alias can be any name.
        ("api.example.com", "10.0.0.6"),
        ("api.corp.internal", "10.0.0.6"),
    ] {
        assert_eq!(resolve(DB, name, RecordType::A), expected, "{name}");
    }
}

#[test]
fn search_domain_is_answered_without_forwarding() {
    for (name, kind, expected) in [
        ("db.dns.trunkline", RecordType::A, "db. 10.0.0.3"),
        ("db.dns.trunkline", RecordType::AAAA, "db."),
        ("db.lan.internal.dns.trunkline", RecordType::A, "db.lan.internal. 10.0.0.3"),
        ("nobody.dns.trunkline", RecordType::A, "NXDOMAIN"),
        ("primary.dns.trunkline", RecordType::A, "NXDOMAIN"),
    ] {
        assert_eq!(resolve(WEB, name, kind), expected, "{name} {kind}");
    }
}

#[test]
fn existing_name_gets_empty_answer_for_missing_record_type() {
    assert_eq!(resolve(WEB, "web", RecordType::AAAA), "fd00::2");
    for kind in [RecordType::AAAA, RecordType::MX] {
        assert_eq!(resolve(WEB, "db", kind), "", "{kind}");
    }
    for name in ["internal", "lan.internal"] {
        assert_eq!(resolve(WEB, name, RecordType::A), "Forward or []", "{name}");
    }
}

#[test]
fn external_names_are_forwarded_only_for_endpoints() {
    for name in ["example.com", "metadata.google.internal", "printer.lan", "nobody", "9.0.0.10.in-addr.arpa"] {
        assert_eq!(resolve(WEB, name, RecordType::A), "Forward", "{name}");
        // Only queries from endpoints are forwarded.
        assert_eq!(resolve(Client::External, name, RecordType::A), "REFUSED", "{name}");
    }
    for name in ["nobody.internal", "nobody.lan.internal"] {
        assert_eq!(resolve(WEB, name, RecordType::A), "Forward or [NXDOMAIN]", "{name}");
        assert_eq!(resolve(Client::External, name, RecordType::A), "NXDOMAIN", "{name}");
    }
}

#[test]
fn queries_from_internal_network_are_not_forwarded() {
    let mut table = Table::default();
    let sandbox = |inode| Some(NamespaceId { device: 4, inode, boot: "b".into(), user: None });
    let inside = |number: u8, name| DnsEndpoint {
        internal: true,
        sandbox: sandbox(number.into()),
        ..endpoint(number, name, "vault", &[&format!("10.2.0.{number}")])
    };
    table.put(inside(2, "safe"));
    table.put(inside(3, "proxy"));
    table.put(DnsEndpoint { sandbox: sandbox(3), ..endpoint(4, "proxy", "lan", &["10.0.0.4"]) });
    let local = Some(LocalDnsEndpoint { verified: true, ..LocalDnsEndpoint::default() });
    table.put(DnsEndpoint { local, ..inside(5, "app") });
    table.put(DnsEndpoint { sandbox: sandbox(5), ..endpoint(6, "app", "lan", &["10.0.0.6"]) });
    for (last, name, tcp, expected) in [
        (2, "secret.example.com", true, "REFUSED"),
        (2, "secret.vault.internal", true, "NXDOMAIN"),
        (2, "proxy", false, "10.2.0.3"),
        (9, "secret.example.com", true, "REFUSED"),
        // A client that is also on a network with egress must prove that it owns its address.
        (3, "example.com", false, "TC"),
        (3, "secret.vault.internal", false, "TC"),
        (3, "example.com", true, "Forward"),
        (5, "example.com", false, "Forward"),
    ] {
        let client = Client::Endpoint { network: "vault", address: [10, 2, 0, last].into(), internal: true };
        let reply = reply(&table, &Domain::default(), &question(name, RecordType::A, None), client, tcp);
        assert_eq!(describe(reply), expected, "{name} from {last}");
    }
}

#[test]
fn queries_without_allowed_upstreams_are_not_forwarded() {
    let mut table = Table::default();
    let local = Some(LocalDnsEndpoint { upstreams: Some(Vec::new()), ..LocalDnsEndpoint::default() });
    table.put(DnsEndpoint { local, ..endpoint(2, "jailed", "lan", &["10.0.0.2"]) });
    table.put(endpoint(3, "free", "lan", &["10.0.0.3"]));
    for (last, name, expected) in [
        (2, "example.com", "REFUSED"),
        (2, "free", "10.0.0.3"),
        (3, "example.com", "Forward"),
        // The container could send from an address that is not in its record, such as a floating one.
        (9, "example.com", "REFUSED"),
    ] {
        let client = Client::Endpoint { network: "lan", address: [10, 0, 0, last].into(), internal: false };
        let reply = reply(&table, &Domain::default(), &question(name, RecordType::A, None), client, false);
        assert_eq!(describe(reply), expected, "{name} from {last}");
    }
}

#[test]
fn reverse_lookup_returns_qualified_name() {
    assert_eq!(resolve(WEB, "2.0.0.10.in-addr.arpa", RecordType::PTR), "web.lan.internal.");
    assert_eq!(resolve(WEB, "2.0.1.10.in-addr.arpa", RecordType::PTR), "Forward");
    assert_eq!(resolve(Client::External, "2.0.1.10.in-addr.arpa", RecordType::PTR), "Web.back.end.internal.");
    let ipv6_name = format!("2.{}0.0.d.f.ip6.arpa", "0.".repeat(27));
    assert_eq!(resolve(WEB, &ipv6_name, RecordType::PTR), "web.lan.internal.");
}

#[test]
fn reverse_name_leads_back_to_one_container_despite_a_namesake() {
    let mut table = table();
    for number in [11, 12] {
        let aliases = vec!["mq-1".into(), "peers".into(), format!("id{number}")];
        let address = format!("10.0.0.{number}");
        table.put(DnsEndpoint { aliases, ..endpoint(number, &format!("opaque{number}"), "lan", &[&address]) });
    }
    let ask = |table: &Table, name: &str, kind| {
        describe(reply(table, &Domain::default(), &question(name, kind, None), WEB, false))
    };

    assert_eq!(ask(&table, "11.0.0.10.in-addr.arpa", RecordType::PTR), "id11.lan.internal.");
    assert_eq!(ask(&table, "id11.lan.internal", RecordType::A), "10.0.0.11");
    table.remove(&EndpointId::from_entropy([12; 32]));
    assert_eq!(ask(&table, "11.0.0.10.in-addr.arpa", RecordType::PTR), "mq-1.lan.internal.");
}

#[test]
fn remove_clears_all_indexes() {
    let mut table = table();
    let all: Vec<EndpointId> = table.endpoints().map(|e| e.id.clone()).collect();
    table.put(endpoint(1, "www", "lan", &["10.0.0.9"]));
    let resolve = |table: &Table, name| {
        reply(table, &Domain::default(), &question(name, RecordType::A, None), Client::External, false)
    };
    let Reply::Answer(answer) = resolve(&table, "www.lan.internal") else { panic!("no answer") };
    assert_eq!(records(&answer), ["10.0.0.9"]);
    for id in &all {
        table.remove(id);
    }
    let nothing = format!("{:?}", Table::default());
    assert_eq!(format!("{table:?}"), nothing, "an index has a stale entry");
}

/// The 100 A records in this test need 1,600 bytes, which exceeds every UDP limit.
#[test]
fn large_response_is_truncated_over_udp_but_not_tcp() {
    let mut table = Table::default();
    for number in 0..100 {
        let aliases = vec!["all".into()];
        table.put(DnsEndpoint { aliases, ..endpoint(number, "x", "lan", &[&format!("10.0.0.{number}")]) });
    }
    for (edns, tcp, max_bytes, truncated) in [
        (None, false, 512, true),
        (Some((0, 4096)), false, 1232, true),
        (Some((0, 0)), false, 512, true),
        (Some((0, 1232)), true, 65535, false),
    ] {
        let Reply::Answer(answer) = reply(&table, &Domain::default(), &question("all", RecordType::A, edns), WEB, tcp)
        else {
            panic!("no answer")
        };
        let message = Message::from_vec(&answer).unwrap();
        assert_eq!((message.truncation, message.edns.is_some()), (truncated, edns.is_some()));
        assert!(answer.len() <= max_bytes);
        assert!(records(&answer).len() == if truncated { 0 } else { 100 });
    }
}

#[test]
fn malformed_and_unsupported_messages_are_rejected() {
    let code = |question: &[u8]| match reply(&table(), &Domain::default(), question, WEB, false) {
        Reply::Answer(answer) => mnemonic(Message::from_vec(&answer).unwrap().response_code),
        other => format!("{other:?}"),
    };
    let plain = question("web", RecordType::A, None);
    let changed = |change: &dyn Fn(&mut Message)| {
        let mut message = Message::from_vec(&plain).unwrap();
        change(&mut message);
        message.to_vec().unwrap()
    };
    assert_eq!(code(&changed(&|m| m.metadata.message_type = MessageType::Response)), "Drop");
    assert_eq!(code(&changed(&|m| m.metadata.op_code = OpCode::Update)), "NOTIMP");
    assert_eq!(code(&plain[..11]), "Drop");
    assert_eq!(code(&plain[..14]), "FORMERR");
    assert_eq!(code(&question("web", RecordType::A, Some((1, 1232)))), "BADVERS");
    // A query with 1,000 questions must not produce an amplified response.
    let mut many = plain.clone();
    many[4..6].copy_from_slice(&1000u16.to_be_bytes());
    many.extend([0xc0, 12, 0, 1, 0, 1].repeat(999));
    assert_eq!(code(&many), "FORMERR");
    assert_eq!(code(&[&plain[..], &[0; dns_core::MAX_QUERY_BYTES]].concat()), "FORMERR");
    // The name is a pointer to the zero at the end of the header.
    assert_eq!(code(&[&plain[..12], &[0xc0, 11, 0, 1, 0, 1]].concat()), "FORMERR");
    assert_eq!(code(&question("example.com", RecordType::AXFR, None)), "REFUSED");
    assert_eq!(servfail(&plain).map(|answer| code(&answer)), Some("Drop".into()));
}

/// The first record's name points to itself, so no decoder that follows pointers gets to the records after it.
#[test]
fn names_of_records_are_not_decoded() {
    let plain = question("web", RecordType::A, None);
    let record = [0xc0, plain.len() as u8, 0, 1, 0, 1, 0, 0, 2, 88, 0, 4, 192, 0, 2, 1];
    let with_edns = question("web", RecordType::A, Some((1, 1232)));
    let mut message = [&with_edns[..plain.len()], &record, &with_edns[plain.len()..]].concat();
    message[7] = 1;

    assert_eq!(describe(reply(&table(), &Domain::default(), &message, WEB, false)), "BADVERS");
    assert_eq!(dns_core::answered_addresses(&message), [IpAddr::from([192, 0, 2, 1])]);
    assert!(dns_core::is_dockers_own(&message));
}

#[test]
fn response_preserves_question_case() {
    let query = question("WeB.lAn", RecordType::A, None);
    let Reply::Answer(response) = reply(&table(), &Domain::default(), &query, WEB, false) else { panic!("no answer") };
    assert_eq!(response[12..query.len()], query[12..]);
}

#[test]
fn upstream_response_is_matched_by_id_and_question_only() {
    let query = question("example.com", RecordType::Unknown(65280), None);
    let mut response = servfail(&question("EXAMPLE.com", RecordType::Unknown(65280), None)).unwrap();
    // Declare an answer record that is missing from the message.
    response[7] = 1;
    assert!(is_response_to(&response, &query));
    assert!(!is_response_to(&query, &query));
    assert!(!is_response_to(&response, &question("example.com", RecordType::A, None)));
    response[1] ^= 1;
    assert!(!is_response_to(&response, &query));
}

proptest! {
    #[test]
    fn reply_handles_arbitrary_bytes(question: Vec<u8>, tcp: bool) {
        for client in [WEB, Client::External] {
            if let Reply::Answer(answer) = reply(&table(), &Domain::default(), &question, client, tcp) {
                prop_assert!(Message::from_vec(&answer).unwrap().message_type == MessageType::Response);
                prop_assert!(answer.len() <= 512 || tcp);
            }
        }
        let _ = servfail(&question);
    }
}

#[test]
fn short_name_leads_to_the_own_project_then_to_other_networks_and_then_to_one_service() {
    let member = |number: u8, project: &str, name: &str| {
        let mdns = model::mdns::MdnsEndpoint {
            names: vec![model::mdns::MdnsName { label: name.into(), owner: project.into() }],
            mac: None,
            link_local: None,
            held: Vec::new(),
            subnets: Vec::new(),
            created: model::Timestamp(number.into()),
        };
        let plain = endpoint(number, name, "lan", &[&format!("10.0.0.{number}")]);
        DnsEndpoint { project: Some(project.into()), mdns: Some(mdns), ..plain }
    };
    let sandbox = Some(NamespaceId { device: 4, inode: 7, boot: "b".into(), user: None });
    let mut table = Table::default();
    table.put(DnsEndpoint { sandbox: sandbox.clone(), ..member(1, "blog", "web") });
    table.put(DnsEndpoint { sandbox, ..endpoint(2, "web", "app", &["10.1.0.2"]) });
    let mut holder = member(6, "cloud", "db");
    holder.mdns.as_mut().unwrap().held.push("db".into());

    for (added, expected) in [
        (member(3, "wiki", "db"), "[10.0.0.3]"),
        (member(4, "shop", "db"), "[10.0.0.3]"),
        (member(5, "wiki", "db"), "[10.0.0.3, 10.0.0.5]"),
        (holder, "[10.0.0.6]"),
        (endpoint(7, "db", "app", &["10.1.0.7"]), "[10.1.0.7]"),
        (DnsEndpoint { local: None, ..member(8, "blog", "db") }, "[10.0.0.8]"),
        (member(9, "blog", "db"), "[10.0.0.9]"),
    ] {
        table.put(added);
        let query = question("db.", RecordType::A, None);
        let Reply::Answer(answer) = reply(&table, &"internal".parse().unwrap(), &query, on_lan(1), false) else {
            panic!("db was not found");
        };
        assert_eq!(format!("{:?}", dns_core::answered_addresses(&answer)), expected);
    }
}

#[test]
fn tasks_name_has_the_healthy_replicas_on_all_hosts() {
    let replica = |number: u8, host: &str, project: &str, name: &str| {
        let mdns = model::mdns::MdnsEndpoint {
            names: vec![model::mdns::MdnsName { label: name.into(), owner: format!("{host}/{project}") }],
            mac: None,
            link_local: None,
            held: Vec::new(),
            subnets: Vec::new(),
            created: model::Timestamp(number.into()),
        };
        let plain = endpoint(number, name, "lan", &[&format!("10.0.0.{number}")]);
        let local = plain.local.clone().filter(|_| host == "here");
        DnsEndpoint { project: Some(project.into()), mdns: Some(mdns), local, ..plain }
    };
    let mut table = Table::default();
    table.put(endpoint(1, "proxy", "lan", &["10.0.0.1"]));
    table.put(replica(2, "here", "shop", "worker"));
    table.put(DnsEndpoint { availability: Availability::NotReady, ..replica(3, "second", "shop", "web") });
    table.put(replica(4, "here", "shop", "web"));
    table.put(replica(5, "third", "shop", "web"));
    table.put(replica(6, "here", "wiki", "web"));

    let resolve =
        |client, name| describe(reply(&table, &Domain::default(), &question(name, RecordType::A, None), client, false));
    for client in [on_lan(1), on_lan(2)] {
        for name in ["tasks.web", "tasks.web.lan", "tasks.web.lan.internal"] {
            assert_eq!(resolve(client, name), "10.0.0.4 10.0.0.5", "{name} for {client:?}");
        }
    }
    assert_eq!(resolve(on_lan(2), "web"), "10.0.0.4");
}
