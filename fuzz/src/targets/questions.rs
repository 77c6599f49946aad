//! Questions to the name server, as a container may send them.

use ::names::{Asker, Domain, Reply, Table, answers, asked_name, failure, reply};
use model::EndpointId;
use model::names::NamedEndpoint;
use std::net::IpAddr;

/// The longest name, and more addresses than a datagram has room for.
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

pub(super) fn question(input: &[u8]) {
    thread_local!(static TABLE: Table = table());
    let inside = Asker::Endpoint { network: "lan", address: IpAddr::from([10, 0, 0, 1]), internal: false };
    for (asker, stream) in [(inside, false), (inside, true), (Asker::Outside, false)] {
        match TABLE.with(|table| reply(table, &Domain::default(), input, asker, stream)) {
            Reply::Answer(answer) => {
                assert_eq!(answer[..2], input[..2], "response ID does not match the query ID");
                assert!(
                    answer.len() <= if stream { 65_535 } else { 1232 },
                    "response is too large: {} bytes",
                    answer.len()
                );
                // No answer is taken for a question: two servers would never stop.
                assert_eq!(
                    TABLE.with(|table| reply(table, &Domain::default(), &answer, asker, stream)),
                    Reply::Silence
                );
            }
            Reply::Forward => {
                assert!(asker != Asker::Outside);
                let answer = failure(input).unwrap_or_default();
                assert!(answers(&answer, input), "response does not match the query");
            }
            Reply::Silence => {}
        }
    }
    let name = asked_name(input).unwrap_or_default();
    assert!(name.len() <= 253 && !name.chars().any(char::is_control), "{name:?}");
}
