//! Fuzzes the DNS server with queries.

use std::net::IpAddr;

use ::dns_core::{Client, Domain, Query, Reply, Table, answered_addresses, is_dockers_own, is_response_to, reply};
use model::EndpointId;
use model::dns::DnsEndpoint;

/// Builds a table with maximum-length names and more addresses than fit in a UDP response.
fn table() -> Table {
    let mut table = Table::default();
    for number in 0..=80 {
        let name = if number == 0 { "web".into() } else { "a".repeat(128) };
        let addresses = vec![IpAddr::from([10, 0, 0, number]), IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, number.into()])];
        let endpoint = DnsEndpoint::new(EndpointId::from_entropy([number; 32]), name, "lan".into(), addresses);
        table.put(DnsEndpoint { aliases: vec!["all".into()], internal: number == 0, ..endpoint });
    }
    table
}

pub(super) fn query(input: &[u8]) {
    thread_local!(static TABLE: Table = table());
    let inside = Client::Endpoint { network: "lan", address: IpAddr::from([10, 0, 0, 1]), internal: false };
    for (client, stream) in [(inside, false), (inside, true), (Client::External, false)] {
        let Ok(query) = Query::parse(input, stream) else { continue };
        let name = query.name().unwrap_or_default();
        assert!(name.len() <= 253, "{name:?}");
        assert!(!name.chars().any(char::is_control), "{name:?}");

        match TABLE.with(|table| reply(table, &Domain::default(), &query, client)) {
            Reply::Answer(answer) => {
                assert_eq!(answer[..2], input[..2], "response ID does not match the query ID");
                assert!(
                    answer.len() <= if stream { 65_535 } else { 1232 },
                    "response is too large: {} bytes",
                    answer.len()
                );
                // The server must ignore responses, or two servers could reply to each other forever.
                assert!(Query::parse(&answer, stream).is_err_and(|rejected| rejected.0.is_none()));
            }
            Reply::Forward(_) => {
                assert!(client != Client::External);
                let answer = query.servfail().unwrap_or_default();
                assert!(is_response_to(&answer, input), "response does not match the query");
            }
            Reply::Drop => {}
        }
    }

    // The same bytes could come from an upstream server.
    assert!(answered_addresses(input).len() <= input.len());
    is_dockers_own(input);
}
