//! Prefers a published port on which the container listens.
//!
//! Sockets come and go while a program starts or stops, but a URL must keep its page. They therefore count only at the
//! moment of a command, and only for a service that has no URL yet.

use model::PublishedPorts;
use model::web::WebPort;

use crate::sidecars::Group;
use crate::{Choices, Container, Decision, Lan, plan, ports};

/// Returns the likely web port among the `published` ones on which `container` listens in the namespace of `owner`.
pub(crate) fn guess(
    container: &Container,
    owner: &Container,
    published: &[PublishedPorts],
    lan: &Lan,
) -> Option<WebPort> {
    let open = lan.open_ports.get(&container.id)?;
    ports::guess_among(published, &[container, owner], |port| open.contains(&port))
}

impl Choices {
    /// Notes another web port for each exposed service that does not listen on its guessed one.
    pub(crate) fn note_listening_ports(&mut self, containers: &[Container], lan: &Lan) {
        for service in plan(containers, self, lan).iter().filter(|service| service.decision == Decision::Expose) {
            let container = &service.container;
            let key = container.key();
            let is_chosen = self.settings_of(container).is_ok_and(|settings| settings.port.is_some());
            let open = lan.open_ports.get(&container.id);
            let is_served = service.web.zip(open).is_some_and(|(web, open)| open.contains(&web.port));
            if self.urls.contains_key(&key) || is_chosen || is_served {
                continue;
            }

            if let Some(web) = guess(container, Group::of(container, containers).owner, &service.published, lan) {
                self.listening_ports.insert(key, web.port);
            }
        }
    }
}
