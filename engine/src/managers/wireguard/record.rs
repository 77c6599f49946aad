//! The store records for encryption. Every host watches them.

use std::net::SocketAddr;

use base64::prelude::*;
use model::HostId;
use plan::wireguard::PublicKey;
use serde::{Deserialize, Serialize};
use store::{Entry, Txn};

use crate::schema::{keys, validate};
use crate::{Error, schema};

/// The key of the [`DefaultRecord`].
pub(super) const DEFAULT: &str = crate::schema::ENCRYPTION_DEFAULT;
const HOSTS: &str = "encryption/host/";

/// The cluster's default for overlays that are created without the `encrypted` option.
#[derive(Serialize, Deserialize)]
pub(super) struct DefaultRecord {
    pub(super) encrypted: bool,
}

/// Builds the transaction that sets the default.
pub(crate) fn put_default(encrypted: bool) -> Txn {
    Txn::new().put(DEFAULT, schema::json(&DefaultRecord { encrypted }))
}

/// Returns the default of a managed cluster that has these `records`. It encrypts unless they say otherwise.
pub(crate) fn managed_default(records: &[Entry]) -> Result<bool, Error> {
    let Some(entry) = records.iter().find(|entry| entry.key == DEFAULT) else { return Ok(true) };
    Ok(schema::read::<DefaultRecord>(DEFAULT, &entry.value)?.encrypted)
}

/// The public key and endpoint that a host publishes for its peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct HostRecord {
    pub(super) key: PublicKey,
    pub(super) endpoint: Option<SocketAddr>,
}

#[derive(Serialize, Deserialize)]
struct StoredHost {
    public_key: String,
    endpoint: Option<SocketAddr>,
}

impl HostRecord {
    pub(super) fn parse(key: &str, value: &[u8]) -> Result<Self, Error> {
        let StoredHost { public_key, endpoint } = schema::read(key, value)?;

        let invalid = |reason| Error::record(key, reason);
        let bytes = decode_key(&public_key).filter(|bytes| *bytes != [0; 32]);
        let bytes = bytes.ok_or_else(|| invalid("the public key is not a WireGuard key"))?;
        if endpoint.is_some_and(|endpoint| !validate::is_host_address(endpoint.ip()) || endpoint.port() == 0) {
            return Err(invalid("the endpoint is not the address of a host"));
        }
        Ok(Self { key: PublicKey(bytes), endpoint })
    }

    pub(super) fn to_json(self) -> Vec<u8> {
        schema::json(&StoredHost { public_key: encode_key(self.key.0), endpoint: self.endpoint })
    }
}

/// Returns the key of a host's [`HostRecord`].
pub(crate) fn host_key(host: &HostId) -> String {
    format!("{HOSTS}{host}/")
}

/// Returns the host that `key` is the [`host_key`] of.
pub(super) fn host_of(key: &str) -> Option<HostId> {
    keys::parts(key, HOSTS).first()?.parse().ok().filter(|host| host_key(host) == key)
}

/// Returns the public key in a host's record.
pub(crate) fn public_key(value: &[u8]) -> Option<PublicKey> {
    HostRecord::parse(HOSTS, value).ok().map(|record| record.key)
}

/// Validates an encryption record. Accepts other keys.
pub(crate) fn validate_encryption_record(key: &str, value: &[u8]) -> Result<(), Error> {
    if key == DEFAULT {
        schema::read::<DefaultRecord>(key, value)?;
    } else if host_of(key).is_some() {
        HostRecord::parse(key, value)?;
    }
    Ok(())
}

/// Encodes a key in base64, as `wg` does.
pub(super) fn encode_key(bytes: [u8; 32]) -> String {
    BASE64_STANDARD.encode(bytes)
}

pub(super) fn decode_key(text: &str) -> Option<[u8; 32]> {
    BASE64_STANDARD.decode(text).ok()?.try_into().ok()
}
