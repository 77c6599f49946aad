//! The routes for network policy. A change returns once every host has reported whether it is in force.

use std::cell::LazyCell;
use std::time::Duration;

use axum::extract::State;
use model::ErrorCode;
use policy::view::{ApplyPolicies, HostEnforcement, PoliciesChanged, RemovePolicies};
use serde::{Deserialize, Serialize};

use crate::app::remote::{Incoming, Query};
use crate::app::{App, remote};
use crate::http::extract;
use crate::http::extract::Payload;
use crate::http::response::{ApiError, ApiResult};

/// The time that another host gets to update the rules of all its containers.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Asks a host to enforce the policies, in a version that is at least `generation`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct EnforceQuery {
    generation: u64,
    /// The policies of the request, which must cover their containers. A gap in another one is not the request's fault.
    #[serde(default)]
    policies: Vec<String>,
}

impl EnforceQuery {
    fn run(&self, app: &App) -> Result<(), engine::Error> {
        let policies = app.engine.policies();
        policies.sync(self.generation)?;
        policies.require_coverage(&self.policies)
    }
}

impl Query for EnforceQuery {
    const NAME: &'static str = "enforce-policies";
    type Response = ();

    fn handle(self, app: &App, _: &mut Incoming<'_>) -> Result<(), ApiError> {
        Ok(self.run(app)?)
    }
}

pub(crate) async fn list(State(app): State<App>) -> ApiResult {
    app.call(|engine| Ok(engine.policies().list()))
}

pub(crate) async fn apply(State(app): State<App>, payload: Payload) -> ApiResult {
    app.call(|engine| {
        let request: ApplyPolicies = extract::payload(payload)?;
        let changed = engine.policies().apply(&request)?;
        Ok(if request.dry_run { changed } else { enforce(&app, changed) })
    })
}

pub(crate) async fn remove(State(app): State<App>, payload: Payload) -> ApiResult {
    app.call(|engine| {
        let request: RemovePolicies = extract::payload(payload)?;
        let changed = engine.policies().remove(&request)?;
        Ok(if request.dry_run { changed } else { enforce(&app, changed) })
    })
}

/// Has every host enforce the current policies, and adds the outcomes to `changed`.
fn enforce(app: &App, mut changed: PoliciesChanged) -> PoliciesChanged {
    let policies = app.engine.policies();
    let names = changed.policies.iter().map(|change| change.name.clone()).collect();
    let query = EnforceQuery { generation: policies.generation(), policies: names };

    // This host is missing from the list until it has registered.
    let local = query.run(app).err().map(|error| error.to_string());
    let mut hosts = vec![HostEnforcement { host: policies.host_name().to_owned(), problem: local }];

    let others = app.engine.cached_hosts().into_iter().filter(|host| !host.this).collect();
    let occupied = LazyCell::new(|| app.engine.diagnosis().hosts_with_endpoints());
    for (host, result) in remote::call_each(app, others, &query, TIMEOUT) {
        let is_offline = result.as_ref().is_err_and(|error| error.code == ErrorCode::ClusterUnreachable);
        if is_offline && occupied.as_ref().is_ok_and(|occupied| !occupied.contains(&host.id)) {
            let name = &host.name;
            changed.warnings.push(format!("{name} is unreachable, but has no containers; it gets the change later"));
            continue;
        }
        hosts.push(HostEnforcement { host: host.name, problem: result.err().map(|error| error.message) });
    }

    hosts.sort_by(|a, b| a.host.cmp(&b.host));
    PoliciesChanged { hosts, ..changed }
}
