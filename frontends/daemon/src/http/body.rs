//! Parses request bodies and query strings, with errors that name the invalid field.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_path_to_error::Segment;

use crate::http::response::ApiError;

/// Parses a request body as JSON, regardless of its Content-Type.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    // serde would otherwise accept an array as a struct and assign its items to the fields in order.
    if body.trim_ascii_start().first() == Some(&b'[') {
        return Err(ApiError::invalid("invalid request: body: invalid type: array, expected an object"));
    }
    serde_json::from_slice(body).map_err(|error| ApiError::invalid(describe_error::<T>(body, &error)))
}

/// Explains why `body` is not a valid `T`.
fn describe_error<T: DeserializeOwned>(body: &[u8], error: &serde_json::Error) -> String {
    let text = error.to_string();
    let reason = text.split(" at line ").next().unwrap_or(&text).replace('\n', " ");
    let location = match error_path::<T>(body) {
        Some(field) => format!("field {field}"),
        None => "body".to_owned(),
    };

    if error.is_data() {
        format!("invalid request: {location}: {reason}")
    } else if serde_json::from_slice::<serde::de::IgnoredAny>(body).is_ok() {
        // serde_json reports a syntax error for valid JSON if an enum is not an object with exactly one field.
        format!("invalid request: near {location}: expected an object with exactly one field")
    } else {
        format!("request body is not valid JSON: {text}")
    }
}

/// Parses a query string. Fails if it contains a parameter that is not in `known`.
pub(crate) fn query(query: Option<&str>, known: &[&'static str]) -> Result<BTreeMap<&'static str, String>, ApiError> {
    let mut found = BTreeMap::new();
    for pair in query.unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        let Some(key) = known.iter().find(|k| **k == key) else {
            if known.is_empty() {
                return Err(ApiError::invalid(format!("unknown query parameter {key:?}: this route takes none")));
            }
            let expected = known.join(", ");
            return Err(ApiError::invalid(format!("unknown query parameter {key:?} (supported: {expected})")));
        };
        found.insert(*key, value.to_owned());
    }
    Ok(found)
}

/// Reads a boolean query parameter. A missing parameter is false, and one without a value is true.
pub(crate) fn flag(query: &BTreeMap<&'static str, String>, key: &str) -> Result<bool, ApiError> {
    match query.get(key).map(String::as_str) {
        None | Some("false" | "0") => Ok(false),
        Some("" | "true" | "1") => Ok(true),
        Some(other) => {
            Err(ApiError::invalid(format!("invalid query parameter {key}={other:?}: expected true or false")))
        }
    }
}

/// Parses an invalid body again to find the path of the offending field, such as `endpoints[0].ip`. Returns `None` if
/// the error is at the top level.
fn error_path<T: DeserializeOwned>(body: &[u8]) -> Option<String> {
    let error = serde_path_to_error::deserialize::<_, T>(&mut serde_json::Deserializer::from_slice(body)).err()?;
    let path = error.path().to_string();
    match error.path().iter().next_back()? {
        // The message already names an unknown field, so report the object that contains it.
        Segment::Map { key } if error.inner().to_string().starts_with(&format!("unknown field `{key}`")) => {
            path.strip_suffix(&format!(".{key}")).map(str::to_owned)
        }
        _ => Some(path),
    }
}

#[cfg(test)]
mod tests {
    use model::NetworkSpec;
    use model::request::SandboxRequest;

    use super::*;

    fn parse_error<T: DeserializeOwned + std::fmt::Debug>(body: &str) -> String {
        parse::<T>(body.as_bytes()).unwrap_err().message
    }

    #[test]
    fn type_error_names_the_field() {
        assert_eq!(
            parse_error::<NetworkSpec>(r#"{"name":"a","ipv6":"yes"}"#),
            "invalid request: field ipv6: invalid type: string \"yes\", expected a boolean"
        );
        assert_eq!(
            parse_error::<NetworkSpec>("{\"name\":\"a\",\n \"subnets\": [\"10.0.0.0/8\",\n 5]}"),
            "invalid request: field subnets[1]: invalid type: integer `5`, expected a string"
        );
        assert_eq!(
            parse_error::<SandboxRequest>(r#"{"endpoints":[{"network":"a"},{"ip":{"a":1}}]}"#),
            "invalid request: field endpoints[1].ip: invalid type: map, expected a string"
        );
    }

    #[test]
    fn enum_requires_exactly_one_field() {
        for target in [r#"{"pid":1,"path":"/x"}"#, "5", "{}"] {
            assert_eq!(
                parse_error::<model::request::DisconnectRequest>(&format!(r#"{{"target":{target}}}"#)),
                "invalid request: near field target: expected an object with exactly one field"
            );
        }
    }

    #[test]
    fn unknown_fields_and_invalid_json_are_rejected() {
        let error = parse_error::<NetworkSpec>(r#"{"nam":"a"}"#);
        assert!(error.starts_with("invalid request: body: unknown field `nam`, expected one of `name`"), "{error}");
        assert_eq!(
            parse_error::<NetworkSpec>("{\"name\":"),
            "request body is not valid JSON: EOF while parsing a value at line 1 column 8"
        );
        assert!(parse_error::<NetworkSpec>("").starts_with("request body is not valid JSON"));
        assert!(parse_error::<NetworkSpec>("[]").starts_with("invalid request: body: invalid"));
    }

    #[test]
    fn malformed_body_fails_without_panicking() {
        for body in
            [&b"\""[..], b"\"\\", b"{\"a\":\"\\", b"}}}]", b"\xff\xfe", b"{\"\\\"\":[{}", b"{\"ipv6\":\"\xff\"}"]
        {
            assert!(parse::<NetworkSpec>(body).is_err());
        }
    }

    #[test]
    fn query_accepts_only_known_boolean_flags() {
        let found = query(Some("dry_run=true"), &["dry_run"]).unwrap();
        assert!(flag(&found, "dry_run").unwrap());
        assert!(!flag(&query(None, &["dry_run"]).unwrap(), "dry_run").unwrap());
        assert!(query(Some("dryrun"), &["dry_run"]).is_err());
        assert!(flag(&query(Some("dry_run=maybe"), &["dry_run"]).unwrap(), "dry_run").is_err());
    }
}
