//! Loads the server's certificate, or creates a self-signed one.

use std::fmt::Display;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rcgen::{CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, KeyPair};
use ring::digest::{SHA256, digest};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::config::Flags;
use crate::error::Error;

/// Name of the file with the self-signed certificate and its key.
const FILE_NAME: &str = "self-signed.pem";

/// Root's default directory. `trunkline-web.service` uses it too, so a bookmark survives the move to the service.
const SYSTEM_STATE_DIR: &str = "/var/lib/trunkline-web";

const DAY: Duration = Duration::from_hours(24);

/// Validity of a self-signed certificate. Apple's systems reject more than 825 days.
const VALID_DAYS: u32 = 800;

/// Age after which the next start replaces a saved certificate.
const RENEWAL_DAYS: u32 = 700;

/// The TLS configuration and the fingerprint of its certificate.
#[derive(Debug)]
pub(crate) struct Identity {
    pub(crate) config: Arc<ServerConfig>,
    /// The SHA-256 hash of the certificate, formatted as browsers and OpenSSL show it.
    pub(crate) fingerprint: String,
}

impl Identity {
    /// Returns the identity for a server with the DNS `names`, or `None` if it does not use TLS.
    pub(crate) fn for_flags(flags: &Flags, names: &[String]) -> Result<Option<Self>, Error> {
        if let Some(chain_path) = &flags.tls_cert
            && let Some(key_path) = &flags.tls_key
        {
            let chain = read_pem_file("--tls-cert", chain_path)?;
            let key = read_pem_file("--tls-key", key_path)?;
            let files = format!("certificate {} and key {}", chain_path.display(), key_path.display());
            return Self::from_pem(&chain, &key).map(Some).map_err(|reason| tls_error(format!("{files}: {reason}")));
        }
        if flags.is_loopback() {
            return Ok(None);
        }

        let saved = flags.state_dir.clone().or_else(default_state_dir).map(|directory| directory.join(FILE_NAME));
        if let Some(identity) = saved.as_deref().and_then(Self::restore) {
            return Ok(Some(identity));
        }

        let mut names = names.to_vec();
        if !flags.listen.ip().is_unspecified() {
            names.push(flags.listen.ip().to_string());
        }
        let pem = self_signed(names).map_err(tls_error)?;
        if let Some(path) = &saved
            && let Err(error) = save(path, &pem).map_err(Error::file("write", path))
        {
            if flags.state_dir.is_some() {
                return Err(error);
            }
            tracing::warn!(%error, "the next start will have another certificate; hint: pass a writable --state-dir");
        }
        Self::from_pem(pem.as_bytes(), pem.as_bytes()).map(Some).map_err(tls_error)
    }

    /// Loads a saved certificate. Returns `None` if it is missing, damaged or due for renewal.
    fn restore(path: &Path) -> Option<Self> {
        let metadata = fs::symlink_metadata(path).ok().filter(fs::Metadata::is_file)?;
        let modified = metadata.modified().ok()?;
        let age = modified.elapsed().unwrap_or_default();
        if age >= DAY * RENEWAL_DAYS {
            return None;
        }

        let pem = fs::read(path).ok()?;
        Self::from_pem(&pem, &pem).ok()
    }

    /// Discards the errors of the PEM parser, because they can quote a whole private key.
    fn from_pem(chain: &[u8], key: &[u8]) -> Result<Self, Box<dyn std::error::Error>> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(chain).collect();
        let chain = chain.map_err(|_| "the certificate file is not valid PEM")?;
        let leaf = chain.first().ok_or("the certificate file contains no PEM certificate")?;
        let fingerprint: Vec<_> = digest(&SHA256, leaf).as_ref().iter().map(|byte| format!("{byte:02X}")).collect();

        let key = PrivateKeyDer::from_pem_slice(key).map_err(|_| "the key file contains no PEM key")?;
        #[expect(deprecated, reason = "ring lacks post-quantum algorithms, but other crates already require it")]
        let builder = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder.with_safe_default_protocol_versions()?;
        let config = builder.with_no_client_auth().with_single_cert(chain, key)?;
        Ok(Self { config: Arc::new(config), fingerprint: fingerprint.join(":") })
    }
}

/// Reads the file that `flag` names. Errors quote the path, so it must not be a key that was pasted in its place.
fn read_pem_file(flag: &str, path: &Path) -> Result<Vec<u8>, Error> {
    if path.to_string_lossy().contains("-----BEGIN") {
        return Err(tls_error(format!("{flag} expects the path of a file, not its contents")));
    }
    fs::read(path).map_err(Error::file("read", path))
}

/// Returns where to keep the certificate. With a new one at each start, users would learn to accept the browser's
/// warning, which is all that keeps their token from a machine that poses as this one.
fn default_state_dir() -> Option<PathBuf> {
    if rustix::process::geteuid().is_root() {
        return Some(SYSTEM_STATE_DIR.into());
    }
    Some(std::env::home_dir()?.join(".local/state/trunkline-web"))
}

fn tls_error(reason: impl Display) -> Error {
    Error::Tls(reason.to_string())
}

/// Returns a new certificate for `names` and its key, in PEM format.
fn self_signed(names: Vec<String>) -> Result<String, rcgen::Error> {
    let mut params = CertificateParams::new(names)?;
    let key = KeyPair::generate()?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, "Trunkline web server");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

    // The certificate is backdated because the viewer's clock may be behind.
    let start = time::OffsetDateTime::UNIX_EPOCH + SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default() - DAY;
    params.not_before = start;
    params.not_after = start + DAY * VALID_DAYS;
    let certificate = params.self_signed(&key)?;
    Ok(certificate.pem() + &key.serialize_pem())
}

fn save(path: &Path, pem: &str) -> io::Result<()> {
    if let Some(directory) = path.parent() {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    }

    // Creating a new file ensures its mode, and never follows a symbolic link.
    let _ = fs::remove_file(path);
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(pem.as_bytes())
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    #[test]
    fn error_names_a_damaged_file_without_quoting_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("joined.pem").display().to_string();
        fs::write(&path, self_signed(Vec::new()).unwrap().replace('\n', " ")).unwrap();
        let arguments = ["web", "--tls-cert", &path, "--tls-key", &path];
        let flags = Flags::from_arg_matches(&Flags::augment_args(Command::new("web")).get_matches_from(arguments));

        let error = Identity::for_flags(&flags.unwrap(), &[]).unwrap_err().to_string();
        assert!(error.contains(&path), "{error}");
        assert!(!error.replace(&path, "").contains(|c: char| c.is_ascii_digit()), "{error}");
    }

    #[test]
    fn error_never_quotes_a_key_that_was_given_in_place_of_its_path() {
        let pem = self_signed(Vec::new()).unwrap();
        let arguments = ["web".to_owned(), format!("--tls-cert={pem}"), format!("--tls-key={pem}")];
        let flags = Flags::from_arg_matches(&Flags::augment_args(Command::new("web")).get_matches_from(arguments));

        let error = Identity::for_flags(&flags.unwrap(), &[]).unwrap_err().to_string();
        assert!(error.contains("--tls-cert") && !error.contains("BEGIN"), "{error}");
    }
}
