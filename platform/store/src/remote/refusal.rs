//! Marks and recognizes the failures in which a server refuses this client's credentials.
//!
//! The mark is part of the reason, because the reasons of several servers are joined into one text, which then
//! reaches callers in both [`Error`](crate::Error) and [`Health`](crate::Health).

use super::RequestError;

const MARK: &str = "access denied";

/// The TLS alerts with which a server rejects a client certificate (RFC 8446 section 6.2), as rustls words them.
const CERTIFICATE_ALERTS: [&str; 8] = [
    "alert: AccessDenied",
    "alert: BadCertificate",
    "alert: CertificateExpired",
    "alert: CertificateRequired",
    "alert: CertificateRevoked",
    "alert: CertificateUnknown",
    "alert: UnknownCA",
    "alert: UnsupportedCertificate",
];

/// Returns whether the text of an error says that etcd or Consul refused the token, password or client certificate.
pub fn is_refusal(reason: &str) -> bool {
    reason.contains(MARK)
}

/// Returns the error for credentials that are invalid or lack a permission. `reason` is the server's message.
pub(crate) fn refused(reason: &str) -> RequestError {
    RequestError::Denied(format!("{MARK} ({reason})"))
}

/// Turns the rejection of a client certificate into a refusal, and returns other errors unchanged.
pub(super) fn of_certificate(error: RequestError) -> RequestError {
    let reason = error.reason();
    if CERTIFICATE_ALERTS.iter().any(|alert| reason.contains(alert)) { refused(reason) } else { error }
}
