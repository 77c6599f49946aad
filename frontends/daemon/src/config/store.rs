//! Configuration of the store's location, TLS files and credentials.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use store::{Address, Options, Store};

use super::{COMMAND_LINE, DEFAULT_STATE_DIR, Flags, Layers, STORE_FILE, Setting, StoreFlags, readable, setting};
use crate::Error;

/// The settings needed to open a store.
#[derive(Debug, Clone)]
pub struct StoreConfig {
    /// The store's backend and its file path or server addresses.
    pub address: Address,
    /// The key prefix, TLS files and credentials for a shared store.
    pub options: Options,
}

impl StoreConfig {
    /// Returns the configuration for an embedded store at `path`.
    pub fn file(path: PathBuf) -> Self {
        Self { address: Address::Redb(path), options: Options::default() }
    }

    /// Returns the configuration for the embedded store at its default path.
    pub fn default_embedded() -> Self {
        Self::file(Path::new(DEFAULT_STATE_DIR).join(STORE_FILE))
    }

    /// Loads only the store settings, for commands that open a store directly. Returns `None` if no store is
    /// configured.
    ///
    /// # Errors
    /// Fails if the file cannot be read, or a setting is invalid.
    pub fn load(flags: &StoreFlags, environment: impl Fn(&str) -> Option<String>) -> Result<Option<Self>, Error> {
        let flags = Flags { store: flags.clone(), ..Flags::default() };
        let layers = Layers::read(&flags, None, environment)?;
        load(&layers)
    }

    /// Returns the path of the embedded store, or `None` for a shared store.
    pub fn path(&self) -> Option<&Path> {
        match &self.address {
            Address::Redb(path) => Some(path),
            Address::Etcd(_) | Address::Consul(_) => None,
        }
    }

    /// Returns the host and port of each server. The embedded store has none.
    pub(crate) fn servers(&self) -> Vec<(String, u16)> {
        match &self.address {
            Address::Redb(_) => Vec::new(),
            Address::Etcd(servers) | Address::Consul(servers) => {
                servers.endpoints.iter().map(|e| (e.host.clone(), e.port)).collect()
            }
        }
    }

    /// Returns the ports that this kind of store uses by default, including those between its servers.
    pub(crate) fn default_ports(&self) -> &'static [u16] {
        match &self.address {
            Address::Redb(_) => &[],
            Address::Etcd(_) => &[2379, 2380],
            Address::Consul(_) => &[8300, 8301, 8302, 8500, 8501, 8502, 8503, 8600],
        }
    }

    /// Opens the store. A shared store's servers do not have to be reachable yet.
    ///
    /// # Errors
    /// Fails if an embedded store is locked or damaged, or a TLS file is unusable.
    pub fn open(&self) -> Result<Arc<dyn Store>, Error> {
        Ok(store::open(&self.address, &self.options)?)
    }

    /// Opens the store like [`Self::open`], but first recovers a damaged embedded store, which has the host's ID.
    ///
    /// # Errors
    /// Fails if the store is locked or cannot be recovered, or a TLS file is unusable.
    pub fn open_or_recover(&self) -> Result<Arc<dyn Store>, Error> {
        if let Some(path) = self.path() {
            drop(store::open_or_recover(path)?);
        }
        self.open()
    }
}

fn parse_address(layers: &Layers) -> Result<Option<Setting<Address>>, Error> {
    let Some(given) = layers.get(|l| &l.store) else { return Ok(None) };
    let url = Setting { value: given.value.0, place: given.place };
    url.parse("store", |text| text.parse::<Address>().map_err(|error| error.to_string())).map(Some)
}

pub(super) fn load(layers: &Layers) -> Result<Option<StoreConfig>, Error> {
    let address = parse_address(layers)?;
    if let Some(Setting { value: Address::Etcd(servers), place }) = &address
        && servers.login.is_some()
        && place == COMMAND_LINE
    {
        let reason = "a password in the URL is visible to all users in the process list; hint: use --store-user with \
                      --store-password-file or TRUNKLINE_STORE_PASSWORD";
        return Err(setting("store", place, reason.into()));
    }

    let (options, shared_only) = options(layers)?;
    let is_embedded = matches!(address, None | Some(Setting { value: Address::Redb(_), .. }));
    if is_embedded && let Some((name, place)) = shared_only {
        let reason = "a shared store is required; hint: set store to etcd://HOST:PORT or consul://HOST:PORT";
        return Err(setting(name, &place, reason.into()));
    }

    let Some(address) = address else { return Ok(None) };
    check_credentials(&address.value, layers)?;
    Ok(Some(StoreConfig { address: address.value, options }))
}

/// A setting's name and its configuration source.
type SettingOrigin = (&'static str, String);

/// Loads the store options. Also returns the first defined setting that requires a shared store, if any.
fn options(layers: &Layers) -> Result<(Options, Option<SettingOrigin>), Error> {
    let prefix = layers.parse("store_prefix", |l| &l.store_prefix, prefix)?;
    let ca = layers.file("store_ca", |l| &l.store_ca)?;
    let cert = layers.file("store_cert", |l| &l.store_cert)?;
    let key = layers.file("store_key", |l| &l.store_key)?;
    match (&cert, &key) {
        (Some(cert), None) => {
            return Err(setting("store_cert", &cert.place, "the private key is missing; hint: set store_key".into()));
        }
        (None, Some(key)) => {
            return Err(setting("store_key", &key.place, "the certificate is missing; hint: set store_cert".into()));
        }
        _ => {}
    }

    let user = layers.get(|l| &l.store_user);
    let password = secret(layers, "store_password_file", |l| &l.store_password, |l| &l.store_password_file)?;
    let token = secret(layers, "store_token_file", |l| &l.store_token, |l| &l.store_token_file)?;
    let login = match (&user, &password) {
        (Some(user), Some(password)) => Some((user.value.clone(), password.value.clone())),
        (None, None) => None,
        (Some(user), None) => {
            let reason = "the password is missing; hint: set store_password_file or TRUNKLINE_STORE_PASSWORD";
            return Err(setting("store_user", &user.place, reason.into()));
        }
        (None, Some(password)) => {
            let reason = "the username is missing; hint: set store_user";
            return Err(setting("store_password", &password.place, reason.into()));
        }
    };

    let sources = [
        ("store_prefix", prefix.as_ref().map(|s| &s.place)),
        ("store_ca", ca.as_ref().map(|s| &s.place)),
        ("store_cert", cert.as_ref().map(|s| &s.place)),
        ("store_user", user.as_ref().map(|s| &s.place)),
        ("store_token", token.as_ref().map(|s| &s.place)),
    ];
    let shared_only = sources.into_iter().find_map(|(name, place)| place.map(|place| (name, place.clone())));

    let options = Options {
        prefix: prefix.map_or_else(|| store::DEFAULT_PREFIX.to_owned(), |s| s.value),
        ca: ca.map(|s| s.value),
        cert: cert.map(|s| s.value),
        key: key.map(|s| s.value),
        login,
        token: token.map(|s| s.value),
        secret_file: secret_file(layers),
        ..Options::default()
    };
    Ok((options, shared_only))
}

/// Returns the file from which to reload the password or token, or `None` if the secret is not read from a file.
fn secret_file(layers: &Layers) -> Option<PathBuf> {
    if let Some(file) = layers.value(|l| &l.store_password_file)
        && layers.get(|l| &l.store_password).is_none()
    {
        return Some(file);
    }
    if layers.get(|l| &l.store_token).is_some() {
        return None;
    }
    layers.value(|l| &l.store_token_file)
}

/// Rejects credentials that the backend does not support: etcd uses a username and password, and Consul uses a token.
fn check_credentials(address: &Address, layers: &Layers) -> Result<(), Error> {
    if matches!(address, Address::Consul(_))
        && let Some(user) = layers.get(|l| &l.store_user)
    {
        let reason = "Consul does not support usernames; hint: set store_token_file or TRUNKLINE_STORE_TOKEN";
        return Err(setting("store_user", &user.place, reason.into()));
    }

    let token =
        layers.get(|l| &l.store_token).map(|s| s.place).or(layers.get(|l| &l.store_token_file).map(|s| s.place));
    if matches!(address, Address::Etcd(_))
        && let Some(place) = token
    {
        let reason = "etcd does not support tokens; hint: set store_user and store_password_file";
        return Err(setting("store_token", &place, reason.into()));
    }
    Ok(())
}

/// Returns a secret that is set directly, or otherwise reads it from the configured file.
fn secret(
    layers: &Layers,
    name: &'static str,
    value: fn(&super::Layer) -> &Option<super::layer::Secret>,
    file: fn(&super::Layer) -> &Option<PathBuf>,
) -> Result<Option<Setting<String>>, Error> {
    if let Some(found) = layers.get(value) {
        return Ok(Some(Setting { value: found.value.0, place: found.place }));
    }

    let Some(file) = layers.get(file) else { return Ok(None) };
    let file = readable(name, file)?;
    let invalid = |reason: String| setting(name, &file.place, format!("{}: {reason}", file.value.display()));
    let text = std::fs::read_to_string(&file.value).map_err(|error| invalid(error.to_string()))?;
    let text = text.trim_end_matches(['\n', '\r']);
    if text.is_empty() {
        return Err(invalid("the file is empty".into()));
    }
    Ok(Some(Setting { value: text.to_owned(), place: file.place.clone() }))
}

/// Validates a key prefix and trims leading and trailing slashes.
fn prefix(text: &str) -> Result<String, String> {
    let trimmed = text.trim_matches('/');
    let has_empty_part = trimmed.split('/').any(str::is_empty);
    let has_invalid_character = trimmed.chars().any(|c| c.is_control() || c.is_whitespace());
    if trimmed.len() <= 256 && !has_empty_part && !has_invalid_character {
        Ok(trimmed.to_owned())
    } else {
        Err(format!("{text:?} is not a valid key prefix; hint: use a path such as trunkline/v1"))
    }
}
