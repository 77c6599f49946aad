//! The cluster's default for overlays that are created without the `encrypted` option.

use model::view::Finding;
use model::{FindingCode, Network, NetworkSpec, Resolved, Subject, encryption, option};
use store::EventKind;

use crate::context::Context;
use crate::managers::wireguard::record::{DEFAULT, DefaultRecord};
use crate::managers::wireguard::{CachedDefault, WireguardManager, record, tunnel};
use crate::registry::change::Change;
use crate::schema::keys;
use crate::{Error, schema};

const SUBJECT: &str = "the default for encryption";

impl WireguardManager {
    /// Applies the default to a new network. Fails if the network is encrypted and this host cannot encrypt.
    pub(crate) fn resolve_encryption(
        &self,
        cx: &Context,
        spec: &mut NetworkSpec,
        resolved: &mut Resolved,
    ) -> Result<(), Error> {
        if resolved.encrypted.is_none() && resolved.settings.driver.has_stored_peers() && self.read_default(cx)? {
            // Record the choice as an option, so that the network keeps it when the default changes.
            spec.options.insert(option::ENCRYPTED.key.into(), "true".into());
            resolved.settings.encrypted = true;
        }

        if resolved.settings.encrypted {
            tunnel::needs_userspace(cx)?;
        }
        Ok(())
    }

    /// Warns if traffic to other hosts is unencrypted against the default, although nobody asked for that.
    pub(super) fn check_default(&self, cx: &Context, network: &Network) -> Option<Finding> {
        let is_plain = encryption::is_unencrypted_by_default(&network.settings, &network.options);
        let is_unexpected = is_plain && self.cached_default(cx);
        if !is_unexpected || cx.registry.lock().remote.on(&network.id).is_empty() {
            return None;
        }

        let hint = encryption::recreate_hint(network.name.as_str(), &network.labels);
        let message = format!("traffic between hosts is not encrypted, unlike on new overlays; hint: {hint}");
        Some(Finding::new(FindingCode::OverlayNotEncrypted, Subject::Network, &network.name, message))
    }

    /// Returns the default as this host last saw it. Without a record, only a managed cluster encrypts.
    pub(super) fn cached_default(&self, cx: &Context) -> bool {
        self.default.lock().encrypted.unwrap_or(cx.config.is_managed)
    }

    /// Reads the default from the store, because the watch may not have delivered a recent change yet.
    pub(super) fn read_default(&self, cx: &Context) -> Result<bool, Error> {
        let cached = self.cached_default(cx);
        if cx.records.outage().is_some() {
            return Ok(cached);
        }

        let Some(entry) = cx.store.get(DEFAULT).map_err(cx.records.failed("read", SUBJECT))? else { return Ok(cached) };
        schema::read::<DefaultRecord>(DEFAULT, &entry.value).map(|record| record.encrypted)
    }

    pub(super) fn set_default(&self, cx: &Context, encrypted: bool) -> Result<(), Error> {
        cx.store.commit(record::put_default(encrypted)).map_err(cx.records.failed("change", SUBJECT))?;
        *self.default.lock() = CachedDefault { encrypted: Some(encrypted), is_lost: false };
        Ok(())
    }

    /// Updates the cached default for one registry change.
    pub(super) fn track_default(&self, change: &Change) {
        match change {
            Change::Record(event) if event.key == DEFAULT => match &event.kind {
                EventKind::Put(value) => match schema::read(DEFAULT, value) {
                    Ok(DefaultRecord { encrypted }) => {
                        *self.default.lock() = CachedDefault { encrypted: Some(encrypted), is_lost: false };
                    }
                    Err(error) => keys::log_invalid_record(&error),
                },
                EventKind::Delete => self.default.lock().is_lost = true,
            },
            Change::Resync(listing) if listing.is_missing(DEFAULT) => self.default.lock().is_lost = true,
            _ => {}
        }
    }

    /// Writes the default again if the store has lost it, so that it does not change silently.
    pub(super) fn restore_default(&self, cx: &Context) {
        let CachedDefault { encrypted: Some(encrypted), is_lost: true } = *self.default.lock() else { return };
        match cx.store.commit(record::put_default(encrypted).absent(DEFAULT)) {
            Err(error) if !error.is_conflict() => tracing::warn!(%error, "failed to restore {SUBJECT}; will retry"),
            _ => self.default.lock().is_lost = false,
        }
    }
}
