//! The query with which `trunkline expose` learns whether another host still needs a name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use expose::IdleService;
use model::HostId;
use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::app::remote::{self, Incoming, Query};
use crate::http::response::ApiError;

/// Time that a host has to respond. It does not have to wait for its runtimes.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Requests the exposed services of a host that have no running container.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct IdleServicesQuery {}

impl Query for IdleServicesQuery {
    const NAME: &'static str = "idle-services";
    type Response = Vec<IdleService>;

    fn handle(self, app: &App, _: &mut Incoming<'_>) -> Result<Self::Response, ApiError> {
        Ok(app.exposer()?.known_snapshot().map(|snapshot| snapshot.idle_services()).unwrap_or_default())
    }
}

impl App {
    /// Asks the hosts with these `ids` for their idle services. Omits those that are silent or lack the query.
    pub(crate) fn idle_services(&self, ids: &BTreeSet<HostId>) -> BTreeMap<HostId, Vec<IdleService>> {
        let mut hosts = self.engine.cached_hosts();
        hosts.retain(|host| ids.contains(&host.id));
        let responses = remote::call_each(self, hosts, &IdleServicesQuery {}, TIMEOUT);
        responses.into_iter().filter_map(|(host, response)| Some((host.id, response.ok()?))).collect()
    }
}
