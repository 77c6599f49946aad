//! TLS 1.3 configurations for connections between hosts.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, ServerConfig, SignatureScheme};

use crate::error::{Error, Result};
use crate::trust;
use crate::trust::authority;
use crate::trust::authority::{Details, Identity};

pub(super) type Verified<T> = std::result::Result<T, rustls::Error>;

/// Configures a server that verifies the client's certificate if there is one. A joining host has none yet.
pub(crate) fn server(ca: &str, identity: &Identity) -> Result<ServerConfig> {
    let ca = authority::der(ca)?;
    let roots = roots(ca.clone())?;
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider())
        .allow_unauthenticated()
        .build()
        .map_err(Error::internal("configure TLS"))?;
    let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;

    // The chain includes the CA, because a joining host knows only its hash.
    let chain = vec![authority::der(&identity.certificate)?, ca];
    let key = key(&identity.key)?;
    let mut config = builder.with_client_cert_verifier(verifier).with_single_cert(chain, key)?;
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// Configures a client that authenticates as a host of the cluster.
pub(crate) fn client(ca: &str, identity: &Identity) -> Result<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
    let ca = authority::der(ca)?;
    let roots = roots(ca)?;

    let certificate = authority::der(&identity.certificate)?;
    let key = key(&identity.key)?;
    Ok(builder.with_root_certificates(roots).with_client_auth_cert(vec![certificate], key)?)
}

/// Configures a client without a certificate, which trusts the CA whose SHA-256 hash is `ca_hash`.
pub(crate) fn joining_client(ca_hash: [u8; 32]) -> Result<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13])?;
    let verifier = Arc::new(PinnedCa { ca_hash, algorithms: provider().signature_verification_algorithms });
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

#[expect(deprecated, reason = "ring lacks post-quantum algorithms, but other crates already require it")]
pub(super) fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

fn roots(ca: CertificateDer<'_>) -> std::result::Result<RootCertStore, rustls::Error> {
    let mut roots = RootCertStore::empty();
    roots.add(ca)?;
    Ok(roots)
}

pub(super) fn key(pem: &str) -> Result<PrivateKeyDer<'static>> {
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|_| Error::invalid_pem("a private key"))
}

/// Implements the methods that rustls's two verifier traits have in common, with the algorithms in a field.
macro_rules! verify_signatures {
    ($algorithms:tt) => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Verified<HandshakeSignatureValid> {
            verify_tls12_signature(message, certificate, signature, &self.$algorithms)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &CertificateDer<'_>,
            signature: &DigitallySignedStruct,
        ) -> Verified<HandshakeSignatureValid> {
            verify_tls13_signature(message, certificate, signature, &self.$algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$algorithms.supported_schemes()
        }
    };
}
pub(super) use verify_signatures;

/// Verifies a server against the CA in its own chain that has the expected hash.
#[derive(Debug)]
struct PinnedCa {
    ca_hash: [u8; 32],
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for PinnedCa {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Verified<ServerCertVerified> {
        let ca = intermediates
            .iter()
            .find(|certificate| trust::sha256(certificate) == self.ca_hash)
            .ok_or(CertificateError::UnknownIssuer)?;
        let roots = roots(ca.clone())?;

        // Ignore the local clock, so that the server can report a wrong one. This gives nothing away: the holder of an
        // expired member certificate also had the CA's key.
        let details = Details::from_der(end_entity).map_err(|_| CertificateError::BadEncoding)?;
        let time = UnixTime::since_unix_epoch(Duration::from_secs(details.not_after));

        let parsed = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &roots, &[], time, self.algorithms.all)?;
        verify_server_name(&parsed, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    verify_signatures!(algorithms);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::trust::Serial;
    use crate::trust::authority::{Authority, MEMBER_NAME, SigningRequest, Subject, fingerprint, generate_key};

    #[test]
    fn joining_host_accepts_only_a_member_of_the_pinned_cluster() {
        let ours = Authority::generate().unwrap();
        let theirs = Authority::generate().unwrap();
        let subject =
            Subject { id: model::HostId::from_entropy([1; 32]), serial: Serial::from_secret(b""), lifetime: 9 };
        let member =
            |authority: &Authority| authority.member_identity(&subject, [192, 0, 2, 1].into()).unwrap().certificate;
        let client =
            ours.host_certificate(&subject, None, &SigningRequest::new(&generate_key().unwrap()).unwrap()).unwrap();
        let verifier = PinnedCa {
            ca_hash: fingerprint(&ours.cluster.certificate).unwrap(),
            algorithms: provider().signature_verification_algorithms,
        };
        for (case, certificate, chain, accepted) in [
            ("member", member(&ours), &ours, true),
            ("client of the same cluster", client, &ours, false),
            ("etcd", ours.server_identity(&subject, &[[192, 0, 2, 1].into()]).unwrap().certificate, &ours, false),
            ("other cluster", member(&theirs), &theirs, false),
            ("other cluster that sends our CA", member(&theirs), &ours, false),
        ] {
            let chain = [authority::der(&chain.cluster.certificate).unwrap()];
            let name = MEMBER_NAME.try_into().unwrap();
            let wrong_clock = UnixTime::since_unix_epoch(Duration::ZERO);
            let outcome =
                verifier.verify_server_cert(&authority::der(&certificate).unwrap(), &chain, &name, &[], wrong_clock);
            assert_eq!(outcome.is_ok(), accepted, "{case}");
        }
    }

    #[test]
    fn errors_never_quote_a_damaged_key() {
        let joined = generate_key().unwrap().replace('\n', " ");
        let with_header = "-----BEGIN PRIVATE KEY-----\n735911\n\nAAAA\n-----END PRIVATE KEY-----\n";
        for error in [key(&joined).err(), fingerprint(&joined).err(), SigningRequest::new(with_header).err()] {
            let message = error.unwrap().message;
            assert!(!message.contains(|c: char| c.is_ascii_digit()), "{message}");
        }
    }
}
