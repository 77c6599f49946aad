//! Remembers the URL that each service was given, and finds the running services that no longer have theirs.
//!
//! The plan follows the containers' configuration, so an ordinary edit can change a URL or remove it. The record then
//! keeps the old URL until the user restores it or accepts the change.

use model::web::{UrlSettings, WebPort};
use model::{Endpoint, PortProtocol, PublishedPorts, mdns};
use serde::{Deserialize, Serialize};

use crate::{Choices, Decision, Lan, Service, Skip};

/// The URL of a service, and what identifies that service if both its project and its container are renamed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GivenUrl {
    /// The name, without `.local`.
    pub name: String,
    /// The container's port to which the URL leads. A service without one has only a name.
    pub web: Option<WebPort>,
    /// The settings in its labels when the URL was recorded, which flags may have overridden.
    pub labels: UrlSettings,
    /// The name of its image, without the registry, the tag and the project.
    pub program: String,
    /// The ports of the host that lead to it.
    pub published: Vec<PublishedPorts>,
}

/// A URL that no longer leads to its running service.
pub(crate) struct Loss<'a> {
    /// The key under which the URL was given. The service has another one if it was renamed.
    pub(crate) key: &'a str,
    pub(crate) given: &'a GivenUrl,
    pub(crate) service: &'a Service,
}

impl GivenUrl {
    /// Returns the URL that the plan has for `service`, if it is exposed.
    pub(crate) fn of(service: &Service) -> Option<Self> {
        if service.decision != Decision::Expose {
            return None;
        }

        let name = service.names.first()?.clone();
        let program = service.container.application().to_owned();
        let labels = UrlSettings::of_labels(&service.container.labels).unwrap_or_default();
        Some(Self { name, web: service.web, labels, program, published: service.published.clone() })
    }

    /// Returns whether its web port is among the container's ports in `published`.
    pub(crate) fn is_among(&self, published: &[PublishedPorts]) -> bool {
        self.web.is_some_and(|web| crate::ports::has_port(published, PortProtocol::Tcp, web.port))
    }
}

impl Choices {
    /// Records the URLs that the running `services` have on the LAN. If one has lost its URL, the old record is kept,
    /// because `check` could not report the loss without it.
    pub(crate) fn remember_urls(&mut self, services: &[Service], lan: &Lan) {
        for service in services.iter().filter(|service| service.pid.is_some()) {
            let key = service.container.key();
            if self.running(&key, services) != Some(service) {
                continue;
            }
            if let Some(given) = self.urls.get(&key) {
                if is_given_up(given, service, services) {
                    self.urls.remove(&key);
                } else if self.has_lost(given, service, lan) {
                    continue;
                }
            }
            if let Some(current) = GivenUrl::of(service) {
                self.record_url(&key, current);
            }
        }
    }

    /// Records `url`, unless the service `key` has never been on the LAN, and so has nothing to lose.
    fn record_url(&mut self, key: &str, url: GivenUrl) {
        if self.containers.contains_key(key) || self.holds(key, &url.name) {
            self.urls.insert(key.to_owned(), url);
        }
    }

    /// Accepts the URL that `services` have for the service `key`, because the user has just asked for it.
    pub(crate) fn accept_url(&mut self, key: &str, services: &[Service], lan: &Lan) {
        let mut own = services.iter().filter(|service| service.container.key() == key);
        let Some(current) = own.find_map(GivenUrl::of) else { return };

        let lost = self.losses(services, lan).into_iter().filter(|loss| loss.service.container.key() == key);
        let former_keys: Vec<String> = lost.map(|loss| loss.key.to_owned()).collect();
        self.urls.retain(|other, _| other != key && !former_keys.contains(other));
        self.record_url(key, current);
    }

    /// Returns the URLs that the running `services` have lost.
    pub(crate) fn losses<'a>(&'a self, services: &'a [Service], lan: &Lan) -> Vec<Loss<'a>> {
        let mut losses = Vec::new();
        for (key, given) in &self.urls {
            let renamed = || services.iter().find(|service| self.is_renamed(key, given, service, lan));
            if let Some(service) = self.running(key, services).or_else(renamed)
                && !is_given_up(given, service, services)
                && self.has_lost(given, service, lan)
            {
                losses.push(Loss { key, given, service });
            }
        }
        losses
    }

    /// Returns a running container of the service `key`, preferably one that is exposed.
    fn running<'a>(&self, key: &str, services: &'a [Service]) -> Option<&'a Service> {
        let own = services.iter().filter(|service| service.pid.is_some() && service.container.key() == key);
        own.filter(|service| !self.is_of_other_runtime(key, service.container.runtime))
            .min_by_key(|service| (service.decision != Decision::Expose, &service.container.name))
    }

    /// Returns whether `service` seems to be the service `key` under a new name. `key` was `given` a URL, but has no
    /// running container.
    ///
    /// A second installation of the same application has the same image too. It is recognized by its different host
    /// ports or, if it is attached to the LAN network directly, by having competed for the name. This is a guess, so it
    /// only leads to a warning, and never moves the URL.
    fn is_renamed(&self, key: &str, given: &GivenUrl, service: &Service, lan: &Lan) -> bool {
        let container = &service.container;
        if service.pid.is_none() || container.application() != given.program || !self.holds(key, &given.name) {
            return false;
        }

        let old = key.split_once('/');
        let new = container.service();
        let has_same_service = old.zip(new).is_some_and(|((_, old), (_, new))| old == new);
        if let Some(endpoint) = lan.endpoint_of(container) {
            let is_rival = mdns::names(endpoint).iter().any(|name| self.withholder(endpoint, name) == Some(key));
            return has_same_service && !is_rival && !self.urls.contains_key(&container.key());
        }

        let is_related = match (old, new) {
            (Some((old_project, _)), Some((new_project, _))) => has_same_service || old_project == new_project,
            // Unrelated runs of one image also differ only in their generated names. Require the same container ID, as
            // after `docker rename`.
            (None, None) => self.identities.get(key).is_some_and(|known| known.id == container.id),
            _ => true,
        };
        is_related && service.published.iter().any(|ports| given.published.iter().any(|old| old.overlaps(ports)))
    }

    /// Returns whether `service` lacks the URL that it was `given`, and no flag or label has asked for another.
    fn has_lost(&self, given: &GivenUrl, service: &Service, lan: &Lan) -> bool {
        match service.decision {
            Decision::Expose => {}
            Decision::Skip(Skip::OnLan(_)) if service.behind.is_some() => return !lan.names.contains(&given.name),
            Decision::Skip(Skip::OnLan(_)) => {
                return lan.endpoint_of(&service.container).is_some_and(|own| self.has_lost_on_lan(given, own));
            }
            Decision::Offer | Decision::Skip(_) => return true,
        }

        let settings = self.settings_of(&service.container).unwrap_or_default();
        // A name is recorded before it is probed, so another machine may turn out to have had it all along. That URL
        // never worked, so replacing it is not a loss.
        let was_its_own = !self.has_name_conflict(&service.container.key(), &given.name);
        if was_its_own && !service.names.contains(&given.name) && settings.name.as_ref() != service.names.first() {
            return true;
        }
        let Some(old) = given.web else { return false };
        let Some(new) = service.web else { return true };

        // If the old port is gone, the page has most likely moved to the new one.
        let has_other_page = new.port != old.port && given.is_among(&service.published);
        let has_other_scheme = new.scheme != old.scheme && settings.scheme.is_none();
        settings.port.is_none() && (has_other_page || has_other_scheme)
    }

    fn has_lost_on_lan(&self, given: &GivenUrl, endpoint: &Endpoint) -> bool {
        let has_name = self.names_of(endpoint).iter().any(|name| name.label == given.name);
        if !has_name && endpoint.url_labels().name.is_none() {
            return true;
        }
        let Some(web) = given.web else { return false };
        if endpoint.web_port().is_some() || self.web_port_of(endpoint).is_some() {
            return false;
        }

        let default = web.scheme.default_port();
        match endpoint.published.iter().find(|ports| ports.protocol == PortProtocol::Tcp && ports.host == default) {
            Some(ports) if ports.address.is_none() => ports.endpoint != web.port && given.is_among(&endpoint.published),
            _ => web.port != default || given.is_among(&endpoint.published),
        }
    }
}

/// Returns whether `service` no longer needs the URL that it was `given`, so that its absence is not a loss.
///
/// Either the user has left the service out, or it was a placeholder: a VPN container or a pod has the URL for a
/// published port only until the application behind it starts.
fn is_given_up(given: &GivenUrl, service: &Service, services: &[Service]) -> bool {
    let container = &service.container;
    let has_sidecars = services.iter().any(|other| other.behind.as_ref() == Some(&container.name));
    let is_placeholder = has_sidecars && !given.is_among(&service.published) && !container.declares(given.web);
    is_placeholder || (service.is_left_out && !container.has_image_opted_out())
}
