//! Lists the addresses that wait for a service which is not running, and so keep its name from other hosts.

use model::EndpointId;
use model::mdns::SUFFIX;
use serde::{Deserialize, Serialize};

use crate::HostSnapshot;
use crate::view::ExposeRequest;

/// An exposed service that has an address, but no running container. Hosts of different versions exchange this.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdleService {
    /// The endpoint that has its address and its names.
    pub endpoint: EndpointId,
    /// Whether its container was removed, and not only stopped.
    pub is_removed: bool,
    /// The argument of `trunkline expose --undo` that selects this service, and no other.
    pub undo_argument: String,
}

impl HostSnapshot {
    /// Returns the services whose names the user could free without affecting anything that runs.
    pub fn idle_services(&self) -> Vec<IdleService> {
        let losses = self.choices.losses(&self.services, &self.lan);
        let undo = ExposeRequest { undo: true, ..ExposeRequest::default() };

        let mut idle = Vec::new();
        for endpoint in self.endpoints.iter().filter(|endpoint| self.is_idle(endpoint)) {
            let Some(key) = endpoint.exposed.as_ref().map(|target| &target.service) else { continue };
            // An endpoint is also idle while its container runs without its VPN container, or under another name.
            let is_running = self.services.iter().any(|it| it.container.key() == *key && it.container.pid.is_some());
            if is_running || losses.iter().any(|loss| loss.key == key) {
                continue;
            }

            // The name of a removed container can also be that of a running Compose service, which would take
            // precedence. Its URL then still selects it.
            let mut arguments = vec![key.clone()];
            arguments.extend(endpoint.aliases.first().map(|name| format!("{name}{SUFFIX}")));
            let selects_it =
                |text: &String| self.choices.resolve(text, &self.services, &undo).is_ok_and(|it| it == *key);
            if let Some(undo_argument) = arguments.into_iter().find(selects_it) {
                let is_removed = self.representative(key).is_none();
                idle.push(IdleService { endpoint: endpoint.id.clone(), is_removed, undo_argument });
            }
        }
        idle
    }
}
