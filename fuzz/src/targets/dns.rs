//! Fuzzes the DNS server with queries.

use ::names::{Asker, Domain, Reply, Table, answers, asked_name, failure, reply};
use model::EndpointId;
use model::names::NamedEndpoint;
use std::net::IpAddr;

/// Builds a table with maximum-length names and more addresses than fit in a UDP response.
fn table() -> Table {
    let mut table = Table::default();
    for number in 0..=80 {
        table.put(NamedEndpoint {
            id: EndpointId::from_entropy([number; 32]),
            name: if number == 0 { "web".into() } else { "a".repeat(128) },
            aliases: vec!["all".into()],
            network: "lan".into(),
            addresses: vec![IpAddr::from([10, 0, 0, number]), IpAddr::from([0xfd00, 0, 0, 0, 0, 0, 0, number.into()])],
            internal: number == 0,
            sandbox: None,
        });
    }
    table
}

pub(super) fn query(input: &[u8]) {
    thread_local!(static TABLE: Table = table());
    let inside = Asker::Endpoint { network: "lan", address: IpAddr::from([10, 0, 0, 1]), internal: false };
    for (client, stream) in [(inside, false), (inside, true), (Asker::Outside, false)] {
        match TABLE.with(|table| reply(table, &Domain::default(), input, client, stream)) {
            Reply::Answer(answer) => {
                assert_eq!(answer[..2], input[..2], "response ID does not match the query ID");
                assert!(
                    answer.len() <= if stream { 65_535 } else { 1232 },
                    "response is too large: {} bytes",
                    answer.len()
                );
                // The server must ignore responses, or two servers could reply to each other forever.
                assert_eq!(
                    TABLE.with(|table| reply(table, &Domain::default(), &answer, client, stream)),
                    Reply::Silence
                );
            }
            Reply::Forward => {
                assert!(client != Asker::Outside);
                let answer = failure(input).unwrap_or_default();
                assert!(answers(&answer, input), "response does not match the query");
            }
            Reply::Silence => {}
        }
    }
    let name = asked_name(input).unwrap_or_default();
    assert!(name.len() <= 253 && !name.chars().any(char::is_control), "{name:?}");
}
