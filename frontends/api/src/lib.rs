//! A blocking client for the daemon's HTTP API, which is served on a Unix socket.
//!
//! The API uses HTTP/1.1 with JSON bodies under `/v1`. The request and response types are defined in
//! [`model::request`] and [`model::view`]. A response with status 400 or higher contains an [`ErrorBody`].
//!
//! A [`call::Call`] describes a request and its response type, and [`Client`] sends it:
//!
//! ```no_run
//! # use trunkline_api as api;
//! let mut daemon = api::Client::connect(std::path::Path::new(api::DEFAULT_SOCKET))?;
//! for network in daemon.send(&api::call::networks())? {
//!     println!("{}", network.name);
//! }
//! # Ok::<(), api::ClientError>(())
//! ```

#![forbid(unsafe_code)]

pub mod call;
mod client;
mod error;
pub mod heartbeat;
mod http;
pub mod path;
mod patience;

pub use client::{Client, get, request};
pub use error::{ClientError, unresponsive_hint};
use model::ErrorCode;
use serde::{Deserialize, Serialize};
pub use ureq_proto::http::Method;

/// Default path of the API socket.
pub const DEFAULT_SOCKET: &str = "/run/trunkline/trunkline.sock";

/// File name of the read-only socket that all users can open. By default, it is in the run directory.
pub const PUBLIC_SOCKET: &str = "public.sock";

/// File name of the socket in the run directory for rootless Podman. It exists only if the host has grants.
pub const ROOTLESS_SOCKET: &str = "rootless.sock";

/// File name of the socket in the run directory on which the daemon sends updates to the DNS server.
pub const RECORDS_SOCKET: &str = "dns-records.sock";

/// Default TCP port of `trunkline web`.
pub const WEB_PORT: u16 = 9680;

/// Maximum size of a request body, in bytes.
pub const MAX_BODY: usize = 1 << 20;

/// Maximum size of a call from Docker or a CNI runtime, in bytes. They list each published port separately, and all TCP
/// and UDP ports together take about 16 MiB.
pub const MAX_PLUGIN_BODY: usize = 64 << 20;

/// The secret that unlocks the unredacted topology and `explain` on the public socket.
// It does not implement `Debug`, so that it cannot be logged by accident.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ViewerToken {
    /// 64 hexadecimal digits, to be sent as `Authorization: Bearer TOKEN`.
    pub token: String,
}

/// The body of an error response, or the last line of a stream that ended early.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ErrorBody {
    /// A one-line description of what failed and why. The wording may change between versions.
    pub error: String,
    /// A stable identifier for the cause.
    #[serde(default)]
    pub code: ErrorCode,
    /// A suggested fix, or null if there is none.
    #[serde(default)]
    pub hint: Option<String>,
}

impl ErrorBody {
    /// Creates a body from a message that may end in a hint. Replaces control characters with spaces.
    pub fn new(code: ErrorCode, message: &str) -> Self {
        let message = message.replace(char::is_control, " ");
        let (error, hint) = model::split_hint(&message);
        Self { error: error.to_owned(), code, hint }
    }

    /// Returns the error and its hint as one line.
    pub fn message(&self) -> String {
        model::join_hint(&self.error, self.hint.as_deref())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn error_body_has_separate_code_and_hint_fields() {
        assert_eq!(
            json!(ErrorBody::new(ErrorCode::Busy, "a\nb; hint: c")),
            json!({"error": "a b", "code": "busy", "hint": "c"})
        );
        assert_eq!(json!(ErrorBody::new(ErrorCode::Busy, "a")), json!({"error": "a", "code": "busy", "hint": null}));
    }

    #[test]
    fn error_body_from_an_older_daemon_is_accepted() {
        let body: ErrorBody = serde_json::from_value(json!({"error": "a", "reason": "no_namespace"})).unwrap();
        assert_eq!(body, ErrorBody::new(ErrorCode::Unknown, "a"));
    }
}
