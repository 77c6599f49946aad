//! JSON response types of the Consul HTTP API.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;

/// A key-value pair, in lists and in a transaction's results.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Pair {
    pub(super) key: String,
    /// Base64-encoded value, or `None` if the value is empty.
    #[serde(default)]
    value: Option<String>,
    pub(super) modify_index: u64,
    /// ID of the session that has locked the key.
    #[serde(default)]
    pub(super) session: Option<String>,
}

impl Pair {
    pub(super) fn value(&self) -> Result<Vec<u8>, String> {
        let text = self.value.as_deref().unwrap_or_default();
        STANDARD.decode(text).map_err(|error| format!("invalid value for key {}: {error}", self.key))
    }
}

/// The response to a committed or rolled-back transaction.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct TxnResponse {
    #[serde(default)]
    pub(super) results: Option<Vec<TxnResult>>,
    #[serde(default)]
    pub(super) errors: Option<Vec<TxnError>>,
}

#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct TxnResult {
    #[serde(rename = "KV")]
    pub(super) pair: Option<Pair>,
}

/// The error of one operation in a transaction. Consul reports every operation that failed.
#[derive(Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct TxnError {
    pub(super) op_index: usize,
    #[serde(default)]
    pub(super) what: String,
}

/// A session, as returned by the session create and info endpoints.
#[derive(Debug, PartialEq, Eq, Deserialize)]
pub(super) struct Session {
    #[serde(rename = "ID")]
    pub(super) id: String,
}

/// Parses a JSON response body.
pub(super) fn read<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, String> {
    serde_json::from_slice(bytes).map_err(|error| format!("invalid Consul response: {error}"))
}

/// Parses a session UUID into an integer. Returns `None` if it is malformed.
pub(super) fn parse_session_id(text: &str) -> Option<u128> {
    let parts: Vec<&str> = text.split('-').collect();
    let lengths: Vec<usize> = parts.iter().map(|part| part.len()).collect();
    let hex = parts.concat();
    if lengths != [8, 4, 4, 4, 12] || !hex.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        return None;
    }
    u128::from_str_radix(&hex, 16).ok()
}

/// Formats an integer as a session UUID.
pub(super) fn format_session_id(number: u128) -> String {
    let hex = format!("{number:032x}");
    [&hex[..8], &hex[8..12], &hex[12..16], &hex[16..20], &hex[20..]].join("-")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_responses_captured_from_consul() {
        let pairs: Vec<Pair> = read(
            br#"[{"LockIndex":0,"Key":"a/x","Flags":0,"Value":"MQ==","CreateIndex":14,"ModifyIndex":14},
                {"LockIndex":0,"Key":"a/y/","Flags":0,"Value":null,"CreateIndex":8,"ModifyIndex":8}]"#,
        )
        .unwrap();
        assert_eq!(pairs[0].value(), Ok(b"1".to_vec()));
        assert_eq!((pairs[1].value(), pairs[1].modify_index), (Ok(Vec::new()), 8));
        let done: TxnResponse =
            read(br#"{"Results":null,"Errors":[{"OpIndex":0,"What":"key \"a/x\" exists"}]}"#).unwrap();
        assert_eq!(done.errors.unwrap()[0].op_index, 0);
    }

    #[test]
    fn session_id_round_trips_and_rejects_malformed_uuids() {
        let text = "0df4238a-882b-9ddc-4a9d-5b6758e4159e";
        assert_eq!(parse_session_id(text).map(format_session_id).as_deref(), Some(text));
        for bad in ["", "0df4238a882b9ddc4a9d5b6758e4159e", "+df4238a-882b-9ddc-4a9d-5b6758e4159e"] {
            assert_eq!(parse_session_id(bad), None);
        }
    }
}
