//! Resolves a user-supplied name, full ID or 12-digit short ID to an object.
//!
//! Other ID prefixes are not accepted: `db` is both a plausible name and a hexadecimal prefix, so `rm db` could remove
//! an unrelated object.

use model::Name;

use crate::{Error, ObjectKind};

/// Number of ID digits shown in listings.
pub(crate) const SHORT_ID_LEN: usize = 12;
const FULL_ID_LEN: usize = 64;

/// Returns whether `reference` is the full or short form of `id`.
fn is_id(reference: &str, id: &str) -> bool {
    reference == id || (reference.len() == SHORT_ID_LEN && id.starts_with(reference))
}

/// Rejects a name that looks like an ID. Names take precedence in lookups, so it could shadow another object's ID.
pub(crate) fn reject_id_as_name(kind: &'static str, name: &Name) -> Result<(), Error> {
    let text = name.as_str();
    let is_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if !is_hex || ![SHORT_ID_LEN, FULL_ID_LEN].contains(&text.len()) {
        return Ok(());
    }

    let reason = "a name of 12 or 64 hexadecimal digits could be mistaken for an ID; hint: add another character";
    Err(model::Error::Name { kind, name: text.into(), reason }.into())
}

/// Finds an object among `(ID, name, object)` tuples. A match by name takes precedence over a match by ID.
pub(crate) fn find<'a, T>(
    object: ObjectKind,
    reference: &str,
    all: impl Iterator<Item = (&'a str, &'a str, T)>,
    hint: &'static str,
) -> Result<T, Error> {
    let mut names = Vec::new();
    let mut by_id = None;
    for (id, name, found) in all {
        if name == reference {
            return Ok(found);
        }
        if is_id(reference, id) {
            by_id = Some(found);
        }
        names.push(name);
    }

    by_id.ok_or_else(|| match model::option::nearest(reference, names.into_iter()) {
        Some(name) => Error::Misspelled { object, name: reference.into(), nearest: name.into() },
        None => Error::NotFound { object, name: reference.into(), hint },
    })
}

pub(crate) fn display_or_empty<T: ToString>(value: Option<&T>) -> String {
    value.map(T::to_string).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_look_like_ids_are_rejected() {
        let accepted = |text: &str| {
            let name = Name::new(model::NameKind::Sandbox, text).unwrap();
            reject_id_as_name("sandbox", &name).is_ok()
        };
        for text in ["db", "dbdbdbdbdbd", "dbdbdbdbdbdbd", "dbdbdbdbdbdB", "db-dbdbdbdbd", "sb-0123456789"] {
            assert!(accepted(text), "{text}");
        }
        assert!(!accepted("dbdbdbdbdbdb"));
        assert!(!accepted("202612172215"));
        assert!(!accepted(&"db".repeat(32)));
    }

    #[test]
    fn find_matches_only_name_full_id_or_short_id() {
        let ids = ["db".repeat(32), "ab".repeat(32)];
        let all = [(ids[0].as_str(), "lan"), (ids[1].as_str(), "dbdbdbdbdbdb")];
        let found = |reference: &str| {
            let all = all.iter().map(|(id, name)| (*id, *name, *name));
            find(ObjectKind::Network, reference, all, "").map_err(|error| error.to_string())
        };
        assert_eq!(found("lan").unwrap(), "lan");
        assert_eq!(found(&ids[0]).unwrap(), "lan");
        assert_eq!(found(&ids[1][..12]).unwrap(), "dbdbdbdbdbdb");
        assert_eq!(found("dbdbdbdbdbdb").unwrap(), "dbdbdbdbdbdb", "names take precedence over IDs");
        for prefix in ["d", "db", &ids[0][..11], &ids[0][..13], &ids[0][..63], ""] {
            assert!(found(prefix).unwrap_err().starts_with(&format!("network {prefix} not found")));
        }
        assert_eq!(found("lna").unwrap_err(), "network lna not found; hint: did you mean lan?");
    }
}
