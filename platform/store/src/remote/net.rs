//! TCP and TLS connections to store servers.

use std::future::{Future, poll_fn};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::{RequestError, tcp};
use crate::{Endpoint, Error, Options};

/// System CA bundle paths: first for Debian, Alpine and Arch, then for Red Hat.
const SYSTEM_CA_BUNDLES: [&str; 2] = ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// How long to wait after a handshake for the server to reject the client certificate.
const ALERT_TIMEOUT: Duration = Duration::from_millis(500);

/// Optional TLS configuration. Certificate files are checked for changes on each new connection, so they can be rotated
/// without a restart.
#[derive(Clone)]
pub(crate) struct Tls(Option<Arc<ReloadingConfig>>);

struct ReloadingConfig {
    files: Files,
    alpn: Vec<u8>,
    /// The last successfully loaded configuration, with the stamps of the files it was built from.
    loaded: Mutex<(Vec<FileStamp>, Arc<ClientConfig>)>,
}

struct Files {
    authorities: PathBuf,
    certificate: Option<(PathBuf, PathBuf)>,
}

/// A file's inode, size and modification time, used to detect changes. `None` if the file cannot be accessed.
type FileStamp = Option<(u64, u64, SystemTime)>;

fn file_stamp(path: &Path) -> FileStamp {
    let metadata = std::fs::metadata(path).ok()?;
    let modified = metadata.modified().ok()?;
    Some((metadata.ino(), metadata.len(), modified))
}

impl Files {
    fn stamp(&self) -> Vec<FileStamp> {
        let mut stamps = vec![file_stamp(&self.authorities)];
        if let Some((certificate, key)) = &self.certificate {
            stamps.push(file_stamp(certificate));
            stamps.push(file_stamp(key));
        }
        stamps
    }

    fn read(&self, alpn: &[u8]) -> Result<ClientConfig, Error> {
        let roots = roots(&self.authorities)?;
        #[expect(deprecated, reason = "ring lacks post-quantum algorithms, but other crates already require it")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| tls_error(error.to_string()))?
            .with_root_certificates(roots);

        let mut config = match &self.certificate {
            None => builder.with_no_client_auth(),
            Some((cert, key)) => {
                let key_read = PrivateKeyDer::from_pem_file(key).map_err(|error| pem_error("key", key, error))?;
                let chain = certificates("certificate", cert)?;
                builder.with_client_auth_cert(chain, key_read).map_err(|error| {
                    tls_error(format!("certificate {} and key {}: {error}", cert.display(), key.display()))
                })?
            }
        };
        config.alpn_protocols = vec![alpn.to_vec()];
        Ok(config)
    }
}

fn tls_error(reason: String) -> Error {
    Error::Invalid { object: "TLS".to_owned(), reason }
}

impl ReloadingConfig {
    /// Returns the TLS configuration, reloading it if a file has changed. Keeps the previous one if the reload fails,
    /// which can happen partway through a rotation.
    fn config(&self) -> Arc<ClientConfig> {
        let mut loaded = self.loaded.lock();
        let stamp = self.files.stamp();
        if stamp != loaded.0 {
            match self.files.read(&self.alpn) {
                Ok(config) => *loaded = (stamp, Arc::new(config)),
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "failed to reload the store TLS certificates; still using the previous ones"
                    );
                }
            }
        }
        Arc::clone(&loaded.1)
    }
}

impl Tls {
    /// Loads the TLS configuration. TLS is enabled if `required` is set or `options` has any certificate file. `alpn`
    /// is the application protocol to negotiate.
    pub(crate) fn new(required: bool, options: &Options, alpn: &[u8]) -> Result<Tls, Error> {
        if !required && options.ca.is_none() && options.cert.is_none() && options.key.is_none() {
            return Ok(Tls(None));
        }

        let certificate = match (&options.cert, &options.key) {
            (None, None) => None,
            (Some(cert), Some(key)) => Some((cert.clone(), key.clone())),
            _ => return Err(tls_error("client certificate and key must be specified together".to_owned())),
        };

        let files = Files { authorities: options.ca.clone().unwrap_or_else(system_ca_bundle), certificate };
        let stamps = files.stamp();
        let config = files.read(alpn)?;
        let loaded = Mutex::new((stamps, Arc::new(config)));
        Ok(Tls(Some(Arc::new(ReloadingConfig { files, alpn: alpn.to_vec(), loaded }))))
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Finds out why `endpoint` has closed a new TLS connection. Returns any other `error` unchanged.
    ///
    /// With TLS 1.3, a server rejects a client certificate only after the handshake. Writing the first request then
    /// often fails before the server's alert is read, so this makes another connection that only reads.
    pub(crate) async fn explain_disconnect(&self, endpoint: &Endpoint, error: RequestError) -> RequestError {
        let (RequestError::Lost(reason) | RequestError::Retryable(reason)) = &error else { return error };
        if !self.is_enabled() || !is_disconnect(reason) {
            return error;
        }
        let Ok(mut stream) = self.connect(endpoint).await else { return error };

        let mut byte = [0];
        let read = poll_fn(|cx| Pin::new(&mut stream).poll_read(cx, &mut ReadBuf::new(&mut byte)));
        RequestError::Retryable(match timeout(ALERT_TIMEOUT, read).await {
            Ok(Err(alert)) if alert.kind() == ErrorKind::InvalidData => format!("TLS: {alert}"),
            _ => format!(
                "{reason} immediately after the TLS handshake (the server may have rejected the client certificate)"
            ),
        })
    }

    /// Connects to `endpoint`. Errors state whether the TCP connection or the TLS handshake failed.
    pub(crate) async fn connect(&self, endpoint: &Endpoint) -> Result<Stream, RequestError> {
        let stream = tcp::connect(&endpoint.host, endpoint.port)
            .await
            .map_err(|error| RequestError::Retryable(format!("connect: {}", io_message(&error))))?;
        // Disable Nagle's algorithm, because requests are small and latency-sensitive.
        let _ = stream.set_nodelay(true);

        let Some(tls) = &self.0 else { return Ok(Stream::Plain(stream)) };
        let config = tls.config();
        let name = ServerName::try_from(endpoint.host.clone())
            .map_err(|error| RequestError::Denied(format!("TLS: {error}")))?;
        let stream = TlsConnector::from(config).connect(name, stream).await.map_err(|error| {
            let reason = format!("TLS: {}", io_message(&error));
            // rustls reports certificate and protocol errors as `InvalidData`. A retry would not fix them.
            if error.kind() == ErrorKind::InvalidData {
                RequestError::Denied(reason)
            } else {
                RequestError::Retryable(reason)
            }
        })?;
        Ok(Stream::Tls(Box::new(stream)))
    }
}

fn system_ca_bundle() -> PathBuf {
    let existing = SYSTEM_CA_BUNDLES.into_iter().find(|path| Path::new(path).exists());
    existing.unwrap_or(SYSTEM_CA_BUNDLES[0]).into()
}

fn is_disconnect(reason: &str) -> bool {
    let reason = reason.to_lowercase();
    ["closed", "reset", "broken pipe"].iter().any(|word| reason.contains(word))
}

/// Formats an I/O error without the "(os error N)" suffix.
fn io_message(error: &io::Error) -> String {
    let text = error.to_string();
    match text.find(" (os error ") {
        Some(end) => text[..end].to_lowercase(),
        None => text,
    }
}

fn roots(path: &Path) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    let authorities = certificates("CA certificate", path)?;
    let (added, _) = roots.add_parsable_certificates(authorities);
    if added == 0 {
        return Err(unreadable("CA certificate", path, "no valid certificate found"));
    }
    Ok(roots)
}

fn certificates(what: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let certificates = CertificateDer::pem_file_iter(path).map_err(|error| pem_error(what, path, error))?;
    certificates.collect::<Result<Vec<_>, _>>().map_err(|error| pem_error(what, path, error))
}

/// Describes the error of the PEM parser, whose own message can quote a whole private key.
fn pem_error(what: &str, path: &Path, error: pem::Error) -> Error {
    match error {
        pem::Error::Io(error) => unreadable(what, path, error),
        pem::Error::NoItemsFound => unreadable(what, path, "found no unencrypted PEM key"),
        _ => unreadable(what, path, "invalid PEM; hint: check that the file is complete and has its line breaks"),
    }
}

fn unreadable(what: &str, path: &Path, error: impl ToString) -> Error {
    let object = format!("TLS {what} {}", path.display());
    Error::Invalid { object, reason: error.to_string() }
}

/// The task that drives a hyper connection. Dropping this closes the connection.
pub(crate) struct Driver {
    task: AbortHandle,
    ended: watch::Receiver<Option<String>>,
}

impl Driver {
    pub(crate) fn spawn(connection: impl Future<Output = Result<(), hyper::Error>> + Send + 'static) -> Driver {
        let (sender, ended) = watch::channel(None);
        let task = tokio::spawn(async move {
            let outcome = connection.await;
            sender.send_replace(Some(outcome.err().map(|error| chain(&error)).unwrap_or_default()));
        });
        Driver { task: task.abort_handle(), ended }
    }

    /// Describes why a request failed. Prefers the connection's error, such as a TLS alert, because the request's own
    /// error often reports only that the connection closed.
    pub(crate) async fn reason(&self, error: &hyper::Error) -> String {
        const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);
        let mut ended = self.ended.clone();
        let reported = timeout(CLOSE_TIMEOUT, ended.wait_for(Option::is_some)).await;
        if let Ok(Ok(reported)) = reported
            && let Some(reason) = &*reported
            && !reason.is_empty()
        {
            return reason.clone();
        }
        chain(error)
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Formats an error followed by its chain of sources.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        if !text.ends_with(&error.to_string()) {
            text = format!("{text}: {error}");
        }
        source = error.source();
    }
    text
}

/// A plain TCP or TLS stream.
pub(crate) enum Stream {
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// Replaces a write error with the server's TLS alert, if one is waiting to be read. A server that rejects the client
/// certificate sends an alert and closes, so a write can fail before the alert is read.
fn prefer_tls_alert(stream: &mut TlsStream<TcpStream>, cx: &mut Context<'_>, error: io::Error) -> io::Error {
    let mut bytes = [0; 512];
    match Pin::new(stream).poll_read(cx, &mut ReadBuf::new(&mut bytes)) {
        Poll::Ready(Err(reported)) if reported.kind() == ErrorKind::InvalidData => reported,
        _ => error,
    }
}

impl AsyncRead for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            // Treat a close without `close_notify` as a normal end of stream.
            Stream::Tls(stream) => match Pin::new(stream).poll_read(cx, buffer) {
                Poll::Ready(Err(error)) if error.kind() == ErrorKind::UnexpectedEof => Poll::Ready(Ok(())),
                other => other,
            },
        }
    }
}

impl AsyncWrite for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            Stream::Tls(stream) => {
                Pin::new(&mut *stream).poll_write(cx, bytes).map_err(|e| prefer_tls_alert(stream, cx, e))
            }
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(cx),
            Stream::Tls(stream) => Pin::new(&mut *stream).poll_flush(cx).map_err(|e| prefer_tls_alert(stream, cx, e)),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_a_damaged_file_without_quoting_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().display().to_string();
        for text in [
            "-----BEGIN PRIVATE KEY----- AAAA -----END PRIVATE KEY-----\n",
            "-----BEGIN PRIVATE KEY----- AAAA\n",
            "-----BEGIN PRIVATE KEY-----\nAA!A\n-----END PRIVATE KEY-----\n",
        ] {
            std::fs::write(&path, text).unwrap();
            let error = roots(file.path()).unwrap_err().to_string();
            assert!(error.contains(&path), "{error}");
            assert!(!error.replace(&path, "").contains(|c: char| c.is_ascii_digit()), "{error}");
        }
    }
}
