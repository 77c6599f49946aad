//! Fuzzes store URLs, etcd and Consul responses and imports.

use ::store::transfer::{self, ImportMode};
use ::store::{Address, Redb, Store, fuzzing};

use crate::message::check_message;

pub(super) fn address(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    match text.parse::<Address>() {
        Err(error) => check_message(error),
        Ok(address) => {
            let written = address.to_string();
            let again = written.parse::<Address>();
            assert_eq!(
                again.as_ref().map(ToString::to_string),
                Ok(written.clone()),
                "{text:?} does not round-trip through {written:?}"
            );
            if let Address::Etcd(servers) | Address::Consul(servers) = &address {
                assert!(!servers.endpoints.is_empty());
                assert!(servers.endpoints.iter().all(|e| e.port != 0 && !e.host.is_empty()));
                if let Some((user, _)) = &servers.login {
                    assert!(!user.is_empty());
                    assert!(!written.contains('@'), "output leaks a password: {written:?}");
                }
            }
        }
    }
}

pub(super) fn etcd(input: &[u8]) {
    fuzzing::etcd(input);
}

pub(super) fn consul(input: &[u8]) {
    fuzzing::consul(input);
}

/// Checks that all imported records are exported, and that importing the export changes nothing.
pub(super) fn import(input: &[u8]) {
    let Ok(store) = Redb::in_memory() else { return };
    match transfer::import(&store, ImportMode::Empty, input) {
        Err(error) => check_message(error),
        Ok(imported) => {
            let mut file = Vec::new();
            let exported = transfer::export(&store, "", |_| false, &mut file).map(|(n, _)| n);
            assert_eq!(exported, Ok(imported.written));
            let again = transfer::import(&store, ImportMode::Empty, &file[..]).map(|i| (i.written, i.same));
            assert_eq!(again, Ok((0, imported.written)));
            assert_eq!(store.list("").map(|(entries, _)| entries.len()), Ok(imported.written));
        }
    }
}
