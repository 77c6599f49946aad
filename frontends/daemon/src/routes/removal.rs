//! Removes a host with any kind of store. A removal returns once every host has reported whether it is in force.

use std::time::{Duration, Instant};

use axum::Extension;
use engine::Caller;
use model::HostId;
use model::cluster::Outcome;
use serde::{Deserialize, Serialize};

use crate::app::remote::{Incoming, Query};
use crate::app::{App, remote};
use crate::http::response::ApiError;
use crate::routes::cluster;

/// The time that a host gets to reconnect to the store and apply a removal.
const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Asks a host which kinds of traffic it still accepts from a removed host, once it has had time to stop.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct AccessQuery {
    host: HostId,
}

impl Query for AccessQuery {
    const NAME: &'static str = "remaining-access";
    type Response = Vec<String>;

    fn handle(self, app: &App, _: &mut Incoming<'_>) -> Result<Vec<String>, ApiError> {
        let deadline = Instant::now() + APPLY_TIMEOUT;
        loop {
            let access = app.engine.remaining_access(&self.host);
            if access.as_ref().is_ok_and(Vec::is_empty) || Instant::now() >= deadline {
                return Ok(access?.into_iter().map(String::from).collect());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

/// Removes the host that `reference` names, and returns a warning for each way in which it may still have access.
pub(crate) fn remove_host(
    app: &App,
    caller: Extension<Caller>,
    reference: &str,
    force: bool,
) -> Result<Outcome, ApiError> {
    let before = app.engine.cached_hosts();
    let (id, mut warnings) = if app.managed.as_ref().is_some_and(|managed| managed.cluster.is_managed()) {
        cluster::authorize(app, caller)?.cluster.remove(reference, force)?
    } else {
        (remove_from_external_store(app, reference, force)?, Vec::new())
    };

    let others = app.engine.cached_hosts().into_iter().filter(|host| host.id != id).collect();
    for (host, result) in remote::call_each(app, others, &AccessQuery { host: id.clone() }, 2 * APPLY_TIMEOUT) {
        let problem = match result {
            Ok(access) if access.is_empty() => continue,
            Ok(access) => format!("still accepts {} from {reference}", access.join(", ")),
            Err(error) => format!("may still accept {reference} ({})", model::split_hint(&error.message).0),
        };
        warnings.push(format!("host {} {problem}; hint: make sure that its daemon can reach the store", host.name));
    }

    warnings.extend(app.engine.networks_of_client(&id));
    let address = before.iter().find(|host| host.id == id).and_then(|host| host.vtep);
    match app.engine.suspect_records(address) {
        Ok(records) => warnings.extend(records),
        Err(error) => warnings.push(format!("failed to check the store for remaining records: {error}")),
    }
    if app.membership.is_some() && app.managed.as_ref().is_some_and(|managed| managed.config.keyring.is_some()) {
        warnings.push(format!("{reference} can still listen to gossip; hint: replace the keys in the `keyring` file"));
    }
    Ok(Outcome { warnings })
}

fn remove_from_external_store(app: &App, reference: &str, force: bool) -> Result<HostId, ApiError> {
    let removed = if force { app.engine.force_remove_host(reference) } else { app.engine.remove_host(reference) }?;

    // Gossip identifies members by name, which the host's replacement may have taken.
    let is_name_free = app.engine.cached_hosts().iter().all(|host| host.name != removed.name);
    if is_name_free && let Some(membership) = &app.membership {
        membership.force_leave(&removed.name);
    }
    Ok(removed.id)
}
