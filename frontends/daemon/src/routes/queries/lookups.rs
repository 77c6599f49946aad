//! Carries the engine's own queries: probes of liveness, and lookups of addresses and endpoints.

use std::sync::Arc;
use std::time::Duration;

use engine::{HostQueries, HostReply, HostRequest};
use model::HostId;

use crate::app::App;
use crate::app::remote::{Incoming, Query};
use crate::cluster::Managed;
use crate::http::response::ApiError;

impl Query for HostRequest {
    const NAME: &'static str = "engine";
    type Response = HostReply;

    fn handle(self, app: &App, incoming: &mut Incoming<'_>) -> Result<HostReply, ApiError> {
        let caller = incoming.host().and_then(|id| id.parse().ok());
        let caller = caller.ok_or_else(|| ApiError::invalid("only another host can send this query"))?;
        Ok(app.engine.answer_host(&caller, &self))
    }
}

/// Implements the engine's [`HostQueries`] on the cluster port.
pub(crate) struct EngineQueries(pub(crate) Arc<Managed>);

impl HostQueries for EngineQueries {
    fn call(&self, host: &HostId, request: &HostRequest, timeout: Duration) -> Option<HostReply> {
        let body = serde_json::to_vec(request).ok()?;
        match self.0.cluster.queries()?.call(host, HostRequest::NAME, &body, timeout, None) {
            Ok(reply) => serde_json::from_slice(&reply).ok(),
            Err(error) => {
                tracing::debug!(host = host.short(), %error, "another host did not reply");
                None
            }
        }
    }
}
