//! This host's private key. It has a file of its own, so that no export or backup of a store contains it.

use std::{fs, io};

use kernel::file::{self, Options};
use model::{HostId, Timestamp};
use plan::wireguard::{PrivateKey, PublicKey};
use serde::{Deserialize, Serialize};

use crate::context::Context;
use crate::managers::wireguard::record;
use crate::{Error, schema, system};

/// The age at which a key is replaced automatically: 30 days.
const MAX_AGE_MS: u64 = 30 * 24 * 60 * 60 * 1000;

#[derive(Debug, Clone)]
pub(super) struct HostKey {
    pub(super) private: PrivateKey,
    pub(super) public: PublicKey,
    created: Timestamp,
    /// Whether an earlier interface used the key. Peers then hold state for it that may be wrong: a dead session, or a
    /// handshake timestamp from before the clock was set back. The key may also have come with a copied disk.
    pub(super) is_reused: bool,
}

#[derive(Serialize, Deserialize)]
struct KeyFile {
    host: HostId,
    private_key: String,
    created: Timestamp,
    reused: bool,
}

impl HostKey {
    fn new(secret: [u8; 32], created: Timestamp, is_reused: bool) -> Self {
        let public = PublicKey(x25519_dalek::x25519(secret, x25519_dalek::X25519_BASEPOINT_BYTES));
        Self { private: PrivateKey::new(secret), public, created, is_reused }
    }

    pub(super) fn generate(cx: &Context) -> Result<Self, Error> {
        Ok(Self::new(system::entropy()?, cx.config.clock.now(), false))
    }

    /// Reads the saved key. Returns `None` if there is none, or if the file is damaged or belongs to another host.
    pub(super) fn load(cx: &Context) -> Result<Option<Self>, Error> {
        let path = &cx.config.wireguard.key_file;
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes.map_err(Error::file("read", path))?,
        };

        let Ok(file) = serde_json::from_slice::<KeyFile>(&bytes) else { return Ok(None) };
        if file.host != cx.this_host.id {
            return Ok(None);
        }
        Ok(record::decode_key(&file.private_key).map(|secret| Self::new(secret, file.created, file.reused)))
    }

    /// Replaces the saved key atomically.
    pub(super) fn save(&self, cx: &Context) -> Result<(), Error> {
        let path = &cx.config.wireguard.key_file;
        let host = cx.this_host.id.clone();
        let private_key = record::encode_key(self.private.expose());
        let contents = schema::json(&KeyFile { host, private_key, created: self.created, reused: self.is_reused });
        file::replace(path, &contents, Options::PRIVATE).map_err(Error::file("write", path))
    }

    pub(super) fn delete(cx: &Context) -> Result<(), Error> {
        let path = &cx.config.wireguard.key_file;
        match fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            result => result.map_err(Error::file("remove", path)),
        }
    }

    /// Returns whether the key should be replaced as soon as the peers can follow.
    pub(super) fn is_due(&self, cx: &Context) -> bool {
        self.is_reused || cx.config.clock.now().0.abs_diff(self.created.0) > MAX_AGE_MS
    }
}
