//! Sends requests to another host's cluster port.

use std::io;
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use model::{ErrorCode, HostId};
use rustls::pki_types::ServerName;
use rustls::{AlertDescription, CertificateError, ClientConfig, ClientConnection, StreamOwned};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::CLUSTER_PORT;
use crate::control::stream::Timed;
use crate::control::{Request, stream};
use crate::error::{Error, Result};
use crate::trust::authority::{Details, Identity, MEMBER_NAME};
use crate::trust::{Serial, authority, tls};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const DISCARD_PORT: u16 = 9;
/// Large enough for the records of thousands of networks.
const MAX_RESPONSE_BYTES: u32 = 32 << 20;

/// A host to connect to, and the credentials for doing so.
pub(crate) struct Remote {
    address: IpAddr,
    name: String,
    serial: Option<Serial>,
    config: Arc<ClientConfig>,
}

impl Remote {
    /// Refers to the host `id`. Both sides authenticate with their certificates.
    pub(crate) fn host(ca: &str, identity: &Identity, id: &HostId, address: IpAddr) -> Result<Self> {
        Ok(Self { address, name: authority::host_name(id), serial: None, config: tls::client(ca, identity)?.into() })
    }

    /// Refers to any member of the cluster whose CA has the hash `ca_hash`. The caller stays anonymous.
    pub(crate) fn member(ca_hash: [u8; 32], address: IpAddr) -> Result<Self> {
        Ok(Self { address, name: MEMBER_NAME.to_owned(), serial: None, config: tls::joining_client(ca_hash)?.into() })
    }

    /// Refers to any member of this host's cluster. Both sides authenticate with their certificates.
    pub(crate) fn own_member(ca: &str, identity: &Identity, address: IpAddr) -> Result<Self> {
        Ok(Self { address, name: MEMBER_NAME.to_owned(), serial: None, config: tls::client(ca, identity)?.into() })
    }

    /// Accepts only a certificate with this serial number.
    pub(crate) fn with_serial(self, serial: Serial) -> Self {
        Self { serial: Some(serial), ..self }
    }

    /// Sends a request and waits up to `limit` for the response. Nothing is sent before the host has been verified.
    pub(crate) fn call<T: DeserializeOwned>(&self, request: &Request, limit: Duration) -> Result<T> {
        self.exchange(request, limit).map(|(response, _)| response)
    }

    /// Works like [`Self::call`], and also returns the connection.
    pub(super) fn exchange<T: DeserializeOwned>(
        &self,
        request: &impl Serialize,
        limit: Duration,
    ) -> Result<(T, StreamOwned<ClientConnection, Timed>)> {
        let mut stream = self.open(limit)?;
        stream.sock.reset(limit);

        // In TLS 1.3, the server checks the client's certificate after the client has finished its handshake. If it has
        // rejected the certificate and closed the connection, the request fails, and only its alert says why.
        let sent = stream::send(&mut stream, request);
        let response = stream::receive(&mut stream, MAX_RESPONSE_BYTES).map_err(|error| self.explain(&error))?;
        sent.map_err(|error| self.explain(&error))?;
        let response: Result<T> = serde_json::from_slice(&response)?;
        Ok((response?, stream))
    }

    /// Connects to the host and verifies it.
    fn open(&self, limit: Duration) -> Result<StreamOwned<ClientConnection, Timed>> {
        let name = ServerName::try_from(self.name.clone()).map_err(Error::internal("configure TLS"))?;
        let connection = ClientConnection::new(Arc::clone(&self.config), name)?;
        let mut stream = StreamOwned::new(connection, Timed::new(connect(self.address, CLUSTER_PORT)?, limit));
        while stream.conn.is_handshaking() {
            stream.conn.complete_io(&mut stream.sock).map_err(|error| self.explain(&error))?;
        }

        let certificate = stream.conn.peer_certificates().and_then(<[_]>::first);
        let found = certificate.and_then(|certificate| Details::from_der(certificate).ok()?.serial);
        if self.serial.is_some_and(|expected| found != Some(expected)) {
            let message =
                format!("{} has a certificate from another time that the host was in the cluster", self.address);
            return Err(Error::new(ErrorCode::ClusterUnreachable, message));
        }
        Ok(stream)
    }

    fn explain(&self, error: &io::Error) -> Error {
        use CertificateError::{ExpiredContext, NotValidYetContext, UnknownIssuer};

        let address = self.address;
        let (code, message) = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(UnknownIssuer)) => (
                ErrorCode::InvalidToken,
                format!(
                    "{address} belongs to another cluster; hint: create a token there with `trunkline cluster token`"
                ),
            ),
            Some(rustls::Error::InvalidCertificate(ExpiredContext { .. } | NotValidYetContext { .. })) => (
                ErrorCode::ClockSkew,
                format!("the certificate of {address} is not valid at this host's time; hint: check both clocks"),
            ),
            // rustls sends the same alert for a certificate that is not valid yet.
            Some(rustls::Error::AlertReceived(AlertDescription::CertificateExpired)) => (
                ErrorCode::ClockSkew,
                format!(
                    "{address} rejects this host's certificate as expired or not valid yet; hint: check both clocks, \
                     and run `trunkline check`"
                ),
            ),
            _ if error.kind() == io::ErrorKind::UnexpectedEof => {
                (ErrorCode::ClusterUnreachable, format!("{address} closed the connection; hint: try again"))
            }
            _ => (ErrorCode::ClusterUnreachable, format!("request to {address} failed: {error}")),
        };
        Error::new(code, message)
    }
}

/// Opens a TCP connection. The error names the port that must be open.
pub(crate) fn connect(address: IpAddr, port: u16) -> Result<TcpStream> {
    try_connect(address, port).map_err(|error| connect_error(address, port, error.kind()))
}

pub(crate) fn try_connect(address: IpAddr, port: u16) -> io::Result<TcpStream> {
    TcpStream::connect_timeout(&SocketAddr::new(address, port), CONNECT_TIMEOUT)
}

/// Returns the source address of packets to `address`. Connecting a UDP socket sends no packets.
pub(crate) fn source_for(address: IpAddr) -> io::Result<IpAddr> {
    let any = if address.is_ipv4() { IpAddr::from([0; 4]) } else { IpAddr::from([0u16; 8]) };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((address, DISCARD_PORT))?;
    Ok(socket.local_addr()?.ip())
}

pub(crate) fn connect_error(address: IpAddr, port: u16, cause: io::ErrorKind) -> Error {
    let hint = format!("check that Trunkline is running there and that {}", crate::connection_requirements());
    let address = SocketAddr::new(address, port);
    Error::new(ErrorCode::ClusterUnreachable, format!("failed to connect to {address}: {cause}; hint: {hint}"))
}

/// Calls `attempt` for each host until one responds, and returns that response even if it is an error.
///
/// If none responds, returns the first failure. A host with a wrong clock has not received the request either.
pub(crate) fn first_response<H, T>(hosts: &[H], mut attempt: impl FnMut(&H) -> Result<T>) -> Result<T> {
    let mut first = None;
    for host in hosts {
        match attempt(host) {
            Err(error) if error.code == ErrorCode::ClusterUnreachable => first = first.or(Some(error)),
            Err(error) if error.code == ErrorCode::ClockSkew => first = Some(error),
            outcome => return outcome,
        }
    }

    Err(first.unwrap_or_else(|| Error::new(ErrorCode::ClusterUnreachable, "no other host runs the cluster's store")))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicUsize;
    use std::sync::atomic::Ordering::SeqCst;

    use super::*;
    use crate::control::server::{Handler, Server};
    use crate::trust::authority::{Authority, Subject};

    struct Counter(Authority, Identity, AtomicUsize);

    impl Handler for Counter {
        fn tls(&self) -> Result<rustls::ServerConfig> {
            tls::server(&self.0.cluster.certificate, &self.1)
        }

        fn handle(&self, _: Option<Serial>, _: IpAddr, _: Request) -> Result<serde_json::Value> {
            Ok(self.2.fetch_add(1, SeqCst).into())
        }
    }

    #[test]
    fn request_is_not_sent_to_an_earlier_certificate_of_the_host() {
        let [a, b, c] = crate::system::random().unwrap();
        let authority = Authority::generate().unwrap();
        let address = IpAddr::from([127, a | 1, b, c & 0x7f | 1]);
        let old = Subject { id: HostId::from_entropy([1; 32]), serial: Serial::from_secret(b"old"), lifetime: 3600 };
        let identity = authority.member_identity(&old, address).unwrap();
        let host = Arc::new(Counter(authority, identity, AtomicUsize::new(0)));
        let _server = Server::start(address, host.clone()).unwrap();
        let call = |serial| {
            let remote = Remote::host(&host.0.cluster.certificate, &host.1, &old.id, address).unwrap();
            remote.with_serial(serial).call::<usize>(&Request::Locate, Duration::from_secs(60))
        };
        assert!(call(Serial::from_secret(b"new")).is_err());
        assert_eq!(call(old.serial), Ok(0));
    }
}
