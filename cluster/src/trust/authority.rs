//! The cluster's two certificate authorities (CAs), and the certificates that they issue.
//!
//! | Certificate | CA | Names | Holder |
//! |---|---|---|---|
//! | Host | Cluster | [`host_name`], and after a recovery the store's name | Every host |
//! | Member | Cluster | [`host_name`], [`MEMBER_NAME`] and the IP address | A member's daemon |
//! | Server | Cluster | IP addresses; it cannot authenticate a client | etcd |
//! | etcd client | Peer | Those of the host certificate | A member's daemon |
//! | Peer | Peer | The member's IP address | etcd |
//!
//! A host certificate has no IP address, so a client cannot pose as the store. The peer CA keeps it out of etcd.
//! etcd's certificates name no host, so a compromised etcd cannot obtain the CA keys.

use std::net::{IpAddr, Ipv4Addr};

use model::{ErrorCode, HostId};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyIdMethod, KeyPair, KeyUsagePurpose, PublicKeyData, RevokedCertParams,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::ParsedCertificate;
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use crate::error::{Error, Result};
use crate::trust::Serial;
use crate::{system, trust};

/// The DNS name that only the certificates of members contain.
pub(crate) const MEMBER_NAME: &str = "member.trunkline.internal";

/// The largest accepted difference between two hosts' clocks, in seconds.
pub(crate) const MAX_CLOCK_SKEW: u64 = 300;
/// Certificates become valid this many seconds before they are issued, for hosts whose clocks are behind.
const BACKDATE: u64 = 3600;
/// Lifetime of a CA, in seconds.
pub(crate) const CA_LIFETIME: u64 = 30 * 365 * 86_400;

type Usages = &'static [ExtendedKeyUsagePurpose];
const MUTUAL: Usages = &[ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];

/// Returns the DNS name that identifies a host in its certificate. A label is too short for a whole ID.
pub(crate) fn host_name(id: &HostId) -> String {
    let (first, second) = id.as_str().split_at(32);
    format!("{first}.{second}.host.trunkline.internal")
}

/// A certificate and its private key, in PEM format.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    pub(crate) certificate: String,
    pub(crate) key: String,
}

impl Identity {
    /// Returns the certificate and the key as one file, so that both can be replaced atomically.
    pub(crate) fn bundle(&self) -> String {
        format!("{}{}", self.certificate, self.key)
    }

    /// Returns whether less than half of `lifetime` remains, or the certificate is not valid yet.
    pub(crate) fn needs_renewal(&self, lifetime: u64) -> bool {
        let Ok(details) = Details::from_pem(&self.certificate) else { return true };
        let renew_at = details.not_after.saturating_sub(lifetime / 2);
        !(details.not_before..renew_at).contains(&system::now())
    }

    /// Returns whether the certificate contains the DNS name `name`.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        der(&self.certificate).is_ok_and(|certificate| has_name(&certificate, name))
    }

    fn new_ca(name: &str) -> Result<Self> {
        let mut params = params(name, Vec::new(), CA_LIFETIME)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

        let key = new_key()?;
        let certificate = params.self_signed(&key)?;
        Ok(Self { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    fn issuer(&self) -> Result<Issuer<'static, KeyPair>> {
        let key = KeyPair::from_pem(&self.key)?;
        Ok(Issuer::from_ca_cert_pem(&self.certificate, key)?)
    }

    fn issue(&self, subject: &Subject, names: Vec<String>, usages: Usages, key: &impl PublicKeyData) -> Result<String> {
        let mut params = params(subject.id.as_str(), names, subject.lifetime)?;
        params.serial_number = Some(subject.serial.number());
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages.to_vec();

        let issuer = self.issuer()?;
        let certificate = params.signed_by(key, &issuer)?;
        Ok(certificate.pem())
    }

    fn issue_with_key(&self, subject: &Subject, names: Vec<String>, usages: Usages) -> Result<Self> {
        let key = new_key()?;
        Ok(Self { certificate: self.issue(subject, names, usages, &key)?, key: key.serialize_pem() })
    }

    /// Returns this CA's revocation list in DER format, the only one that every etcd version reads.
    pub(crate) fn revocation_list(&self, serials: &[Serial]) -> Result<Vec<u8>> {
        let this_update = date(system::now().saturating_sub(BACKDATE))?;
        let next_update = date(system::now() + CA_LIFETIME)?;
        let revoked = serials.iter().map(|serial| RevokedCertParams {
            serial_number: serial.number(),
            revocation_time: this_update,
            reason_code: None,
            invalidity_date: None,
        });

        let params = CertificateRevocationListParams {
            this_update,
            next_update,
            crl_number: (serials.len() as u64 + 1).into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.collect(),
            key_identifier_method: KeyIdMethod::Sha256,
        };

        let issuer = self.issuer()?;
        let list = params.signed_by(&issuer)?;
        Ok(list.der().to_vec())
    }
}

/// The host that a certificate is issued to.
pub(crate) struct Subject {
    pub(crate) id: HostId,
    pub(crate) serial: Serial,
    /// Seconds until the certificate expires.
    pub(crate) lifetime: u64,
}

/// Both CAs with their private keys. Only members have them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Authority {
    pub(crate) cluster: Identity,
    pub(crate) peer: Identity,
}

impl Authority {
    pub(crate) fn generate() -> Result<Self> {
        Ok(Self { cluster: Identity::new_ca("Trunkline cluster CA")?, peer: Identity::new_ca("Trunkline peer CA")? })
    }

    /// Returns whether this holds the private key of the CA certificate `ca`.
    pub(crate) fn belongs_to(&self, ca: &str) -> bool {
        let Ok(key) = KeyPair::from_pem(&self.cluster.key) else { return false };
        let Ok(details) = Details::from_pem(ca) else { return false };
        self.cluster.certificate == ca && key.public_key_raw() == details.public_key
    }

    /// Issues a host certificate. Only the public key is taken from the request.
    pub(crate) fn host_certificate(
        &self,
        subject: &Subject,
        store_name: Option<&str>,
        request: &SigningRequest,
    ) -> Result<String> {
        let parsed = request.parse()?;
        self.cluster.issue(subject, host_names(subject, store_name), MUTUAL, &parsed.public_key)
    }

    /// Issues the certificate with which a member's daemon connects to etcd.
    pub(crate) fn etcd_client_identity(&self, subject: &Subject, store_name: Option<&str>) -> Result<Identity> {
        self.peer.issue_with_key(subject, host_names(subject, store_name), &[ExtendedKeyUsagePurpose::ClientAuth])
    }

    /// Issues a member's certificate for the cluster port.
    pub(crate) fn member_identity(&self, subject: &Subject, address: IpAddr) -> Result<Identity> {
        let names = vec![host_name(&subject.id), MEMBER_NAME.into(), address.to_string()];
        self.cluster.issue_with_key(subject, names, MUTUAL)
    }

    /// Issues a member's certificate for etcd's client port.
    pub(crate) fn server_identity(&self, subject: &Subject, addresses: &[IpAddr]) -> Result<Identity> {
        let names = addresses.iter().map(IpAddr::to_string).chain([Ipv4Addr::LOCALHOST.to_string()]).collect();
        self.cluster.issue_with_key(subject, names, &[ExtendedKeyUsagePurpose::ServerAuth])
    }

    /// Issues a member's certificate for etcd's peer port.
    pub(crate) fn peer_identity(&self, subject: &Subject, address: IpAddr) -> Result<Identity> {
        self.peer.issue_with_key(subject, vec![address.to_string()], MUTUAL)
    }
}

fn host_names(subject: &Subject, store_name: Option<&str>) -> Vec<String> {
    let mut names = vec![host_name(&subject.id)];
    names.extend(store_name.map(str::to_owned));
    names
}

/// A certificate signing request (RFC 2986) in PEM format, which proves possession of a key.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct SigningRequest(String);

impl SigningRequest {
    /// Creates a request for the private key `key`, which is in PEM format.
    pub(crate) fn new(key: &str) -> Result<Self> {
        let key = KeyPair::from_pem(key)?;
        let request = CertificateParams::default().serialize_request(&key)?;
        Ok(Self(request.pem()?))
    }

    /// Verifies the request's signature and returns the hash of its public key.
    pub(crate) fn fingerprint(&self) -> Result<String> {
        let parsed = self.parse()?;
        Ok(trust::hex(&trust::sha256(parsed.public_key.der_bytes())))
    }

    fn parse(&self) -> Result<CertificateSigningRequestParams> {
        CertificateSigningRequestParams::from_pem(&self.0)
            .map_err(|error| Error::new(ErrorCode::InvalidRequest, format!("invalid certificate request: {error}")))
    }
}

/// Returns a new ECDSA P-256 private key in PEM format.
pub(crate) fn generate_key() -> Result<String> {
    Ok(new_key()?.serialize_pem())
}

fn new_key() -> Result<KeyPair> {
    // Signed records are verified with this algorithm, so it must not follow rcgen's default.
    Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)
}

/// The fields of a certificate that this crate reads. They are not verified.
pub(crate) struct Details {
    pub(crate) serial: Option<Serial>,
    /// The host that the certificate was issued to.
    pub(crate) host: Option<HostId>,
    /// Start of the validity period, as Unix time in seconds.
    pub(crate) not_before: u64,
    pub(crate) not_after: u64,
    pub(crate) public_key: Vec<u8>,
}

impl Details {
    pub(crate) fn from_pem(pem: &str) -> Result<Self> {
        Self::from_der(&der(pem)?)
    }

    pub(crate) fn from_der(der: &[u8]) -> Result<Self> {
        let (_, parsed) = x509_parser::parse_x509_certificate(der).map_err(Error::internal("parse a certificate"))?;
        let seconds = |time: x509_parser::time::ASN1Time| u64::try_from(time.timestamp()).unwrap_or_default();
        Ok(Self {
            serial: Serial::from_bytes(parsed.raw_serial()),
            host: parsed.subject().iter_common_name().find_map(|name| name.as_str().ok()?.parse().ok()),
            not_before: seconds(parsed.validity().not_before),
            not_after: seconds(parsed.validity().not_after),
            public_key: parsed.public_key().subject_public_key.data.to_vec(),
        })
    }
}

pub(crate) fn der(pem: &str) -> Result<CertificateDer<'static>> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|_| Error::invalid_pem("a certificate"))
}

/// Returns whether `certificate` contains the DNS name `name`. Does not verify the certificate.
fn has_name(certificate: &CertificateDer<'_>, name: &str) -> bool {
    let Ok(parsed) = ParsedCertificate::try_from(certificate) else { return false };
    let Ok(name) = ServerName::try_from(name) else { return false };
    rustls::client::verify_server_name(&parsed, &name).is_ok()
}

/// Returns the SHA-256 hash of a certificate in PEM format.
pub(crate) fn fingerprint(pem: &str) -> Result<[u8; 32]> {
    Ok(trust::sha256(&der(pem)?))
}

fn params(common_name: &str, names: Vec<String>, lifetime: u64) -> Result<CertificateParams> {
    let mut params = CertificateParams::new(names)?;
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = date(system::now().saturating_sub(BACKDATE))?;
    params.not_after = date(system::now() + lifetime)?;
    Ok(params)
}

fn date(seconds: u64) -> Result<OffsetDateTime> {
    let seconds = i64::try_from(seconds).unwrap_or(i64::MAX);
    OffsetDateTime::from_unix_timestamp(seconds).map_err(Error::internal("compute a certificate's validity"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_takes_only_the_key_from_the_request() {
        let authority = Authority::generate().unwrap();
        let key = new_key().unwrap();
        let greedy = CertificateParams::new([MEMBER_NAME.to_owned(), "192.0.2.1".to_owned()]).unwrap();
        let request = SigningRequest(greedy.serialize_request(&key).unwrap().pem().unwrap());
        let subject = Subject { id: HostId::from_entropy([1; 32]), serial: Serial::from_secret(b"s"), lifetime: 60 };
        let issued = der(&authority.host_certificate(&subject, None, &request).unwrap()).unwrap();
        let (_, parsed) = x509_parser::parse_x509_certificate(&issued).unwrap();
        let names = &parsed.subject_alternative_name().unwrap().unwrap().value.general_names;
        assert_eq!(*names, [x509_parser::extensions::GeneralName::DNSName(&host_name(&subject.id))]);
        assert!(!parsed.is_ca());
        let details = Details::from_der(&issued).unwrap();
        assert_eq!((details.serial, &details.public_key[..]), (Some(subject.serial), key.public_key_raw()));
    }

    #[test]
    fn authority_belongs_only_to_the_ca_whose_key_it_has() {
        let ours = Authority::generate().unwrap();
        let theirs = Authority::generate().unwrap();
        let ca = &ours.cluster.certificate;
        let forged = Authority {
            cluster: Identity { certificate: ca.clone(), key: theirs.cluster.key.clone() },
            ..theirs.clone()
        };
        assert_eq!([&ours, &theirs, &forged].map(|authority| authority.belongs_to(ca)), [true, false, false]);
    }
}
