//! Dispatches the queries of other hosts.

pub(crate) mod lookups;

use model::ErrorCode;

use crate::app::App;
use crate::app::remote::{Incoming, Query, encode, run};
use crate::http::response::ApiError;

/// Every query that other hosts can send.
#[rustfmt::skip]
const HANDLERS: &[Handler] = &[
    Handler::of::<crate::diagnosis::topology::ReportQuery>(),
    Handler::of::<explain::query::Query>(),
    Handler::of::<crate::diagnosis::capture::CaptureQuery>(),
    Handler::of::<crate::routes::policies::EnforceQuery>(),
    Handler::of::<crate::routes::removal::AccessQuery>(),
    Handler::of::<probe::underlay::Request>(),
    Handler::of::<engine::HostRequest>(),
    Handler::of::<crate::diagnosis::stats::StatsQuery>(),
    Handler::of::<crate::app::idle_services::IdleServicesQuery>(),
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
