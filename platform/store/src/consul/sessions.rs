//! Implements leases as Consul sessions that delete their keys when they expire.

use std::time::Duration;

use serde_json::json;

use super::http::Server;
use super::responses::{self, Session};
use super::{Consul, request_error};
use crate::remote::RequestError;
use crate::{Error, LeaseId};

/// The longest session TTL that Consul accepts.
const MAX_TTL: Duration = Duration::from_hours(24);

impl Consul {
    pub(super) async fn create_session(&self, server: &Server, ttl: Duration) -> Result<LeaseId, RequestError> {
        if ttl > MAX_TTL {
            let reason = format!("TTL exceeds the Consul session limit of {MAX_TTL:?}");
            return Err(RequestError::Final(Error::Invalid { object: format!("lease of {ttl:?}"), reason }));
        }

        // Disable the default node health check, so that only renewals keep the session alive. Older Consul versions
        // call the field `Checks`, newer ones `NodeChecks`.
        let none: [&str; 0] = [];
        let body = json!({
            "TTL": format!("{}ms", ttl.as_millis()), "Behavior": "delete", "LockDelay": "0s",
            "Checks": none, "NodeChecks": none,
        });
        let response = server.put("/v1/session/create", body.to_string().into_bytes()).await?;
        if response.status != 200 {
            return Err(request_error(&response));
        }

        let session: Session = responses::read(&response.body).map_err(RequestError::Lost)?;
        let id = responses::parse_session_id(&session.id)
            .ok_or_else(|| RequestError::Lost(format!("invalid session ID {:?}", session.id)))?;
        Ok(LeaseId(id))
    }

    pub(super) async fn renew_session(&self, server: &Server, lease: LeaseId) -> Result<(), RequestError> {
        let response =
            server.put(&format!("/v1/session/renew/{}", responses::format_session_id(lease.0)), Vec::new()).await?;
        match response.status {
            200 => Ok(()),
            404 => Err(RequestError::Final(Error::NoLease { lease })),
            _ => Err(request_error(&response)),
        }
    }

    /// Destroys a session. Checks first that it exists, because Consul also reports success for an unknown session.
    pub(super) async fn destroy_session(&self, server: &Server, lease: LeaseId) -> Result<(), RequestError> {
        let id = responses::format_session_id(lease.0);
        let response = server.get(&format!("/v1/session/info/{id}?consistent")).await?;
        if response.status != 200 {
            return Err(request_error(&response));
        }
        let found: Option<Vec<Session>> = responses::read(&response.body).map_err(RequestError::Lost)?;
        if found.unwrap_or_default().is_empty() {
            return Err(RequestError::Final(Error::NoLease { lease }));
        }

        let response = server.put(&format!("/v1/session/destroy/{id}"), Vec::new()).await?;
        if response.status == 200 { Ok(()) } else { Err(request_error(&response)) }
    }
}
