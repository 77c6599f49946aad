//! Dispatches the queries of other hosts.

use std::panic::{AssertUnwindSafe, catch_unwind};

use model::ErrorCode;
use serde::Serialize;

use crate::app::App;
use crate::remote::{Incoming, Query};
use crate::response::ApiError;

/// Every query that other hosts can send.
#[rustfmt::skip]
const HANDLERS: &[Handler] = &[
    Handler::of::<crate::topology::ReportQuery>(),
    Handler::of::<explain::query::Query>(),
    Handler::of::<crate::capture::CaptureQuery>(),
    Handler::of::<crate::policies::EnforceQuery>(),
    Handler::of::<crate::removal::AccessQuery>(),
    Handler::of::<probe::underlay::Request>(),
    Handler::of::<engine::HostRequest>(),
    Handler::of::<crate::stats::StatsQuery>(),
];

/// Takes a query as JSON, and returns its response as JSON.
type Run = fn(&App, &[u8], &mut Incoming<'_>) -> Result<Vec<u8>, ApiError>;

struct Handler {
    name: &'static str,
    run: Run,
}

impl Handler {
    const fn of<Q: Query>() -> Self {
        Self { name: Q::NAME, run: |app, body, incoming| encode(&run::<Q>(app, body, incoming)?) }
    }
}

/// Parses and handles a query.
pub(super) fn run<Q: Query>(app: &App, body: &[u8], incoming: &mut Incoming<'_>) -> Result<Q::Response, ApiError> {
    let query: Q = serde_json::from_slice(body)
        .map_err(|error| ApiError::invalid(format!("invalid {} query: {error}", Q::NAME)))?;

    // A panic does not poison the engine's locks, so the daemon can keep serving requests.
    catch_unwind(AssertUnwindSafe(|| query.handle(app, incoming))).unwrap_or_else(|_| {
        tracing::error!(query = Q::NAME, "query handler panicked");
        Err(ApiError::internal("internal error; hint: check the daemon log"))
    })
}

pub(super) fn encode(value: &impl Serialize) -> Result<Vec<u8>, ApiError> {
    serde_json::to_vec(value).map_err(|error| ApiError::internal(format!("failed to encode JSON: {error}")))
}

/// Serves [`HANDLERS`] on the cluster port.
pub(crate) struct Service(pub(crate) App);

impl cluster::Service for Service {
    fn handle(
        &self,
        caller: &str,
        name: &str,
        body: &[u8],
        sink: cluster::Sink<'_>,
    ) -> Result<Vec<u8>, cluster::Error> {
        let Some(handler) = HANDLERS.iter().find(|handler| handler.name == name) else {
            let message = format!("{name:.64} queries are not supported; hint: upgrade Trunkline there");
            return Err(cluster::Error { code: ErrorCode::Unsupported, message });
        };

        let outcome = (handler.run)(&self.0, body, &mut Incoming { host: Some(caller), sink });
        outcome.map_err(|error| cluster::Error { code: error.code, message: error.message })
    }
}
