//! Parses the configuration fields that the plugin binary needs: `cniVersion`, `socket` and `ipam.type`.

use std::fmt;

use serde::de::{Deserialize, Deserializer, Error as _, IgnoredAny, MapAccess, Visitor};
use serde_json::Value;

use crate::Error;

/// The CNI versions that the daemon supports, oldest first.
pub const VERSIONS: [&str; 7] = ["0.1.0", "0.2.0", "0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// The latest supported CNI version.
pub const NEWEST: &str = "1.1.0";

/// The default path of the daemon's socket.
pub const SOCKET: &str = "/run/trunkline/trunkline.sock";

/// The configuration fields that this binary uses. The daemon parses all others.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Configuration {
    /// The `cniVersion` field, not validated.
    pub version: Option<String>,
    /// Overrides the path of the daemon's socket.
    pub socket: Option<String>,
    /// The `type` field of the `ipam` section.
    ipam_kind: Option<String>,
}

/// Matches field names case-insensitively, like the reference plugins and the daemon.
impl<'de> Deserialize<'de> for Configuration {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        struct Keys;

        impl<'de> Visitor<'de> for Keys {
            type Value = Configuration;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a network configuration")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Configuration, A::Error> {
                let mut configuration = Configuration::default();
                // The last duplicate wins here. The daemon rejects conflicting duplicates.
                while let Some(key) = map.next_key::<String>()? {
                    let in_field = |error: A::Error| A::Error::custom(format_args!("field {key}: {error}"));
                    if key.eq_ignore_ascii_case("cniVersion") {
                        configuration.version = map.next_value().map_err(in_field)?;
                    } else if key.eq_ignore_ascii_case("socket") {
                        configuration.socket = map.next_value().map_err(in_field)?;
                    } else if key.eq_ignore_ascii_case("ipam") {
                        configuration.ipam_kind = type_of(&map.next_value()?);
                    } else {
                        map.next_value::<IgnoredAny>()?;
                    }
                }
                Ok(configuration)
            }
        }

        from.deserialize_map(Keys)
    }
}

/// Returns the `type` of an `ipam` section. A malformed section is left to the daemon, so that DEL still works.
fn type_of(ipam: &Value) -> Option<String> {
    let (_, kind) = ipam.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case("type"))?;
    kind.as_str().map(String::from)
}

impl Configuration {
    /// Parses a CNI network configuration.
    ///
    /// # Errors
    /// Returns [`Error::Configuration`] if `text` is not a JSON object or a field has the wrong type.
    pub fn read(text: &[u8]) -> Result<Self, Error> {
        // Accept only a JSON object at the top level.
        if text.trim_ascii_start().first() != Some(&b'{') {
            return Err(Error::Configuration("expected a JSON object".into()));
        }
        serde_json::from_slice(text).map_err(|error| Error::Configuration(error.to_string()))
    }

    /// Returns the CNI version to use in responses, defaulting to the latest.
    pub fn version(&self) -> &str {
        self.version.as_deref().unwrap_or(NEWEST)
    }

    /// Returns the name of the IPAM plugin to execute, or `None` if the daemon implements the IPAM type.
    pub fn ipam_plugin(&self) -> Option<&str> {
        let built_in = ["", "dhcp", "host-local", "static", "trunkline", "whereabouts"];
        self.ipam_kind.as_deref().filter(|kind| !built_in.contains(kind))
    }

    /// Returns the configured socket path, or the default path.
    pub fn socket(&self) -> &str {
        self.socket.as_deref().unwrap_or(SOCKET)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_extracts_only_version_and_socket() {
        let text = br#" {"name": {"socket": "/no"}, "socket": "\/run\/x\u00e4", "plugins": [1.5e3, null, {}]}"#;
        let read = Configuration::read(text).unwrap();
        assert_eq!((read.socket(), read.version()), ("/run/xä", NEWEST));
        let read = Configuration::read(br#"{"cniVersion": "0.4.0", "socket": null}"#).unwrap();
        assert_eq!((read.socket(), read.version()), (api::DEFAULT_SOCKET, "0.4.0"));
        let read = Configuration::read(br#"{"CniVersion": "0.4.0", "SOCKET": "/x"}"#).unwrap();
        assert_eq!((read.socket(), read.version()), ("/x", "0.4.0"));
        // The last duplicate wins. Rejecting the conflict is left to the daemon.
        assert_eq!(Configuration::read(br#"{"socket": "a", "Socket": "b"}"#).unwrap().socket(), "b");
        for invalid in ["", "[\"1.1.0\", \"/x\"]", "{\"socket\": 5}", "{\"a\": }", "{} x"] {
            assert!(Configuration::read(invalid.as_bytes()).is_err(), "{invalid}");
        }
        assert_eq!(VERSIONS.last(), Some(&NEWEST));
    }

    #[test]
    fn type_error_names_its_field() {
        for field in ["cniVersion", "socket"] {
            let error = Configuration::read(format!(r#"{{"{field}": 1.0}}"#).as_bytes()).unwrap_err();
            assert!(error.to_string().contains(&format!("field {field}: invalid type")), "{error}");
        }
    }
}
