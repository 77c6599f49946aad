//! Builds the messages that an attacker without any keys can forge. Also included by the system tests.

/// A MessagePack value.
#[derive(Clone)]
pub(crate) enum Value<'a> {
    Int(u64),
    Text(&'a str),
    Bytes(&'a [u8]),
    Map(Vec<(&'a str, Value<'a>)>),
    List(Vec<Value<'a>>),
}

fn raw(into: &mut Vec<u8>, bytes: &[u8]) {
    into.push(0xdb);
    into.extend((bytes.len() as u32).to_be_bytes());
    into.extend(bytes);
}

fn write(into: &mut Vec<u8>, value: &Value<'_>) {
    match value {
        Value::Int(n) => {
            into.push(0xcf);
            into.extend(n.to_be_bytes());
        }
        Value::Text(text) => raw(into, text.as_bytes()),
        Value::Bytes(bytes) => raw(into, bytes),
        Value::Map(fields) => {
            into.push(0xdf);
            into.extend((fields.len() as u32).to_be_bytes());
            for (key, value) in fields {
                raw(into, key.as_bytes());
                write(into, value);
            }
        }
        Value::List(values) => {
            into.push(0xdd);
            into.extend((values.len() as u32).to_be_bytes());
            for value in values {
                write(into, value);
            }
        }
    }
}

/// Encodes a message as the type bytes `kinds` followed by a map of `fields`.
pub(crate) fn message(kinds: &[u8], fields: &[(&str, Value<'_>)]) -> Vec<u8> {
    let mut bytes = kinds.to_vec();
    write(&mut bytes, &Value::Map(fields.to_vec()));
    bytes
}

pub(crate) const SUSPECT: u8 = 3;
pub(crate) const DEAD: u8 = 5;

/// Builds a suspect or dead message. A dead message with `node == from` is a graceful leave.
pub(crate) fn suspect_or_dead(kind: u8, node: &str, from: &str, incarnation: u32) -> Vec<u8> {
    let incarnation = Value::Int(incarnation.into());
    message(&[kind], &[("Incarnation", incarnation), ("Node", Value::Text(node)), ("From", Value::Text(from))])
}

pub(crate) fn alive(node: &str, address: [u8; 4], meta: &[u8], incarnation: u32) -> Vec<u8> {
    let fields = [
        ("Incarnation", Value::Int(incarnation.into())),
        ("Node", Value::Text(node)),
        ("Addr", Value::Bytes(&address)),
        ("Port", Value::Int(7946)),
        ("Meta", Value::Bytes(meta)),
        ("Vsn", Value::Bytes(&[1, 5, 2, 2, 5, 4])),
    ];
    message(&[4], &fields)
}

/// Builds a Serf intent. `kind` is 0 for a leave or 1 for a join.
pub(crate) fn intent(kind: u8, node: &str, time: u64) -> Vec<u8> {
    // The `Prune` field is omitted and defaults to false.
    message(&[8, kind], &[("LTime", Value::Int(time)), ("Node", Value::Text(node))])
}

pub(crate) fn user_event(name: &str, time: u64) -> Vec<u8> {
    let fields = [("LTime", Value::Int(time)), ("Name", Value::Text(name)), ("Payload", Value::Bytes(b"x"))];
    message(&[8, 3], &fields)
}

/// Builds a push/pull message with no nodes and all three Lamport clocks set to `time`.
pub(crate) fn push_pull(time: u64) -> Vec<u8> {
    let clocks = [("LTime", Value::Int(time)), ("EventLTime", Value::Int(time)), ("QueryLTime", Value::Int(time))];
    let state = message(&[2], &clocks);
    let header = [("Nodes", Value::Int(0)), ("UserStateLen", Value::Int(state.len() as u64))];
    [message(&[6], &header), state].concat()
}
