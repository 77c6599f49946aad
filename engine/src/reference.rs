//! What users call an object by: its name, or its identifier in full or as listings print it. An identifier that was
//! begun and not finished names nothing: `db` is a name, and also the beginning of many identifiers, and what `rm db`
//! removed would be chance.

use crate::{Error, ObjectKind};
use model::Name;

/// As many digits as listings print of an identifier.
const SHOWN: usize = 12;
/// As many as it has.
const WHOLE: usize = 64;

/// Whether a reference is this identifier.
pub(crate) fn is_id(reference: &str, id: &str) -> bool {
    reference == id || (reference.len() == SHOWN && id.starts_with(reference))
}

/// Refuses a new object's name that reads like an identifier. Whoever may name objects could give one the identifier of
/// another's, and who types that would mean the wrong one.
pub(crate) fn refuse_id_as_name(kind: &'static str, name: &Name) -> Result<(), Error> {
    let text = name.as_str();
    let is_hex = text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'));
    if !is_hex || ![SHOWN, WHOLE].contains(&text.len()) {
        return Ok(());
    }
    let reason = "a name of 12 or 64 hexadecimal digits could be mistaken for an ID; hint: add another character";
    Err(model::Error::Name { kind, name: text.into(), reason }.into())
}

/// The one object that is meant. `all` are identifiers, names and objects.
pub(crate) fn find<'a, T>(
    object: ObjectKind,
    reference: &str,
    all: impl Iterator<Item = (&'a str, &'a str, T)>,
    hint: &'static str,
) -> Result<T, Error> {
    let (mut names, mut by_id) = (Vec::new(), None);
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
        Some(name) => Error::Misspelt { object, name: reference.into(), nearest: name.into() },
        None => Error::NotFound { object, name: reference.into(), hint },
    })
}

pub(crate) fn words<T: ToString>(value: Option<&T>) -> String {
    value.map(T::to_string).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_names_are_no_identifiers() {
        let taken = |text: &str| {
            let name = Name::new(model::NameKind::Sandbox, text).unwrap();
            refuse_id_as_name("sandbox", &name).is_ok()
        };
        for text in ["db", "dbdbdbdbdbd", "dbdbdbdbdbdbd", "dbdbdbdbdbdB", "db-dbdbdbdbd", "sb-0123456789"] {
            assert!(taken(text), "{text}");
        }
        assert!(!taken("dbdbdbdbdbdb") && !taken("202612172215") && !taken(&"db".repeat(32)));
    }

    #[test]
    fn names_and_whole_identifiers() {
        let ids = ["db".repeat(32), "ab".repeat(32)];
        let all = [(ids[0].as_str(), "lan"), (ids[1].as_str(), "dbdbdbdbdbdb")];
        let found = |reference: &str| {
            let all = all.iter().map(|(id, name)| (*id, *name, *name));
            find(ObjectKind::Network, reference, all, "").map_err(|error| error.to_string())
        };
        assert_eq!(found("lan").unwrap(), "lan");
        assert_eq!(found(&ids[0]).unwrap(), "lan");
        assert_eq!(found(&ids[1][..12]).unwrap(), "dbdbdbdbdbdb");
        assert_eq!(found("dbdbdbdbdbdb").unwrap(), "dbdbdbdbdbdb", "a name comes first");
        for begun in ["d", "db", &ids[0][..11], &ids[0][..13], &ids[0][..63], ""] {
            assert!(found(begun).unwrap_err().starts_with(&format!("network {begun} not found")));
        }
        assert_eq!(found("lna").unwrap_err(), "network lna not found; hint: did you mean lan?");
    }
}
