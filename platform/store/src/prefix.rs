//! Confines Trunkline's keys to one prefix of a shared store.

use crate::Error;

/// The prefix of every key that this client reads or writes.
#[derive(Debug, Clone)]
pub(crate) struct Prefix(String);

/// First character of the keys that backends use internally. Callers' keys cannot start with it.
pub(crate) const INTERNAL_MARKER: char = '.';

/// Returns the prefix of the internal keys that the client `name` writes.
pub(crate) fn fence_prefix(name: &str) -> String {
    format!("{INTERNAL_MARKER}fence/{name}")
}

impl Prefix {
    /// Validates a prefix. A trailing `/` is optional, and an empty prefix selects the whole store.
    pub(crate) fn new(text: &str) -> Result<Prefix, Error> {
        let text = text.strip_suffix('/').unwrap_or(text);
        let bad = text.starts_with('/') || text.ends_with('/') || text.contains("//") || text.len() > 128;
        if bad || text.chars().any(char::is_control) {
            let reason = "expected a slash-separated path of at most 128 bytes, such as trunkline/v1";
            return Err(Error::Invalid { object: format!("invalid store prefix {text:?}"), reason: reason.to_owned() });
        }
        Ok(Prefix(if text.is_empty() { String::new() } else { format!("{text}/") }))
    }

    /// Prepends the prefix to `key`.
    pub(crate) fn full(&self, key: &str) -> String {
        format!("{}{key}", self.0)
    }

    /// Removes the prefix from `key`. Returns `None` for internal keys and keys outside the prefix.
    pub(crate) fn strip(&self, key: &str) -> Option<String> {
        key.strip_prefix(&self.0).filter(|key| !key.is_empty() && !key.starts_with(INTERNAL_MARKER)).map(str::to_owned)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_is_validated_added_and_stripped() {
        for text in ["a/b", "a/b/"] {
            let prefix = Prefix::new(text).unwrap();
            assert_eq!(prefix.full("n/1/"), "a/b/n/1/");
            assert_eq!(prefix.strip("a/b/n/1/").as_deref(), Some("n/1/"));
            for foreign in ["a/bc/n", "a/b", "a/b/", "x", "a/b/.fence/1"] {
                assert_eq!(prefix.strip(foreign), None, "{foreign}");
            }
        }
        assert_eq!(Prefix::new("").unwrap().full("x"), "x");
        for text in ["/a", "a//b", "a//", "a\n"] {
            assert!(Prefix::new(text).is_err(), "{text:?}");
        }
    }
}
