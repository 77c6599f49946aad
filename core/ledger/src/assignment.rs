//! The addresses that a container had, and the identity by which it is recognized when it returns.

use std::net::{IpAddr, Ipv4Addr};

use model::{Container, Endpoint, ExposedTarget, HostId, MacAddr, Name, Owner, Runtime, Timestamp};
use serde::{Deserialize, Serialize};

/// The addresses that an endpoint had when it was removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousAssignment {
    /// The endpoint's IP addresses, primary ones first.
    pub addresses: Vec<IpAddr>,
    /// See [`Endpoint::moved_from`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moved_from: Option<Ipv4Addr>,
    /// The MAC address, unless the user chose it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<MacAddr>,
    /// Whether the endpoint requested a static address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fixed: bool,
    /// Whether the container is a Compose service, or has run before or through a restart of the daemon.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_service: bool,
    /// When the endpoint was removed, by its host's clock.
    pub released: Timestamp,
    /// When the endpoint was created, by its host's clock.
    pub created: Timestamp,
    /// The endpoint's container.
    pub holder: Holder,
}

impl PreviousAssignment {
    /// Describes `endpoint`, which is removed at `now`.
    pub fn of(endpoint: &Endpoint, now: Timestamp) -> Self {
        Self {
            addresses: endpoint.ep_iface.addresses().map(|address| address.addr()).collect(),
            moved_from: endpoint.moved_from,
            // A remembered MAC address can pass to another container. If the user chose it, its owner could then not
            // start, so a static one is not remembered.
            mac: if endpoint.static_mac { None } else { endpoint.ep_iface.mac },
            fixed: endpoint.fixed,
            is_service: endpoint.options.labels.compose().is_replica(),
            released: now,
            created: endpoint.created,
            holder: Holder::of(endpoint),
        }
    }
}

/// The container that held an assignment, or that asks for one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    /// `None` for `trunkline run`, for a port of the host and for namespaces that were attached through the API.
    pub runtime: Option<Runtime>,
    /// The container. Its name is set only if it stays the same when the container is recreated.
    pub container: Container,
    /// The container's host.
    pub host: Option<HostId>,
    /// The interface name that the runtime requested.
    pub ifname: String,
    /// See [`Endpoint::fingerprint`].
    pub fingerprint: u32,
    /// Whether the address leads to the container from outside, through `trunkline expose`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_exposed: bool,
}

impl Holder {
    /// Describes the container of an endpoint called `name`. The host and the fingerprint are left unset.
    pub fn new(name: Option<&Name>, owner: Option<&Owner>, aliases: &[Name], container: &Container) -> Self {
        let runtime = owner.map(|owner| owner.runtime);
        let name = match runtime {
            Some(Runtime::Docker) => container.name.as_ref(),
            // Some CNI runtimes pass only aliases, or only a container ID, which is then the endpoint's name.
            Some(_) => container.name.as_ref().or(aliases.first()).or(name),
            None => name.filter(|name| !is_generated(name.as_str())).or(container.name.as_ref()),
        };
        // Docker's containers are remembered even without a name, because Docker may start them again. The test
        // container of `setup` never returns, so it is recorded without a runtime.
        let is_test = name.is_some_and(|name| name.as_str().starts_with(model::setup::CONTAINER_PREFIX));
        let runtime = if is_test { None } else { runtime };
        let name = name.filter(|name| !is_generated(name.as_str())).cloned();
        let ifname = owner.map(|owner| owner.ifname.clone()).unwrap_or_default();
        let container = Container { name, hostname: None, ..container.clone() };
        Self { runtime, container, host: None, ifname, fingerprint: 0, is_exposed: false }
    }

    /// Marks the holder as exposed if there is a `target`, and takes the runtime from it.
    ///
    /// An exposed endpoint is outside its container, and no runtime owns it. With the target's runtime, it has the
    /// container's identity, so the container gets the same address if it later joins the network itself.
    #[must_use]
    pub fn exposing(self, target: Option<&ExposedTarget>) -> Self {
        match target {
            Some(target) => Self { runtime: target.runtime, is_exposed: true, ..self },
            None => self,
        }
    }

    /// Describes the container of an existing endpoint.
    pub fn of(endpoint: &Endpoint) -> Self {
        let holder = Self::new(Some(&endpoint.name), endpoint.owner.as_ref(), &endpoint.aliases, &endpoint.container);
        let holder = holder.exposing(endpoint.exposed.as_ref());
        Self { host: Some(endpoint.host.clone()), fingerprint: endpoint.fingerprint, ..holder }
    }

    /// Returns whether both have the same identity, which consists of the runtime, namespace, name and group.
    pub fn is_same(&self, other: &Self) -> bool {
        let a = &self.container;
        let b = &other.container;
        a.name.is_some()
            && (self.runtime, &a.name, &a.namespace, &a.group) == (other.runtime, &b.name, &b.namespace, &b.group)
    }

    /// Like [`Self::is_same`], but follows a renamed container, and tells apart namesakes on different hosts
    /// if they are Docker's or exposed.
    pub fn is_same_container(&self, other: &Self) -> bool {
        let stays_on_host = self.runtime == Some(Runtime::Docker) || self.is_exposed || other.is_exposed;
        if stays_on_host && self.host != other.host {
            return false;
        }
        let has_same_id = self.container.id.is_some() && self.container.id == other.container.id;
        self == other || self.is_same(other) || (has_same_id && self.runtime == other.runtime)
    }

    /// Returns whether the container can be recognized when it starts again. Docker's can be guessed without a name.
    pub fn is_recognizable(&self) -> bool {
        self.container.name.is_some() || self.runtime == Some(Runtime::Docker)
    }

    /// Returns the identity as a string, or `None` if the container has no stable name.
    pub fn identity(&self) -> Option<String> {
        let Container { name, namespace, group, .. } = &self.container;
        let [namespace, group] = [namespace, group].map(|part| part.as_ref().map_or("", Name::as_str));
        let runtime = self.runtime.map(|runtime| runtime.to_string()).unwrap_or_default();
        Some(format!("{runtime}/{namespace}/{}/{group}", name.as_ref()?))
    }
}

/// Returns whether Trunkline generated `name`, for an endpoint, a sandbox or the test container of `setup`.
fn is_generated(name: &str) -> bool {
    let digits =
        ["ep-", "sb-", model::setup::CONTAINER_PREFIX].into_iter().find_map(|prefix| name.strip_prefix(prefix));
    digits.is_some_and(|digits| digits.len() >= 12 && digits.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stable_name_depends_on_runtime_and_ignores_generated_names() {
        let name = |text: &str| Container::field(text).unwrap();
        let owner = |runtime| Some(Owner { runtime, container: "0123".into(), ifname: "eth0".into() });
        let podman = owner(Runtime::Podman);
        let docker = owner(Runtime::Docker);
        let cni = owner(Runtime::Cni);
        let generated = name("ep-0123456789ab");
        let aliases = [name("web"), name("www")];
        for (own, owner, aliases, expected) in [
            (name("web"), &None, &[][..], Some("web")),
            // Without a runtime, aliases are only DNS names and need not be unique.
            (generated.clone(), &None, &aliases, None),
            (name("sb-0123456789ab"), &None, &[], None),
            (name("ep-one"), &None, &[], Some("ep-one")),
            (generated.clone(), &podman, &aliases, Some("web")),
            (generated.clone(), &podman, &[], None),
            (generated, &docker, &aliases, None),
            (name("0123"), &cni, &aliases, Some("web")),
            (name("0123"), &cni, &[], Some("0123")),
        ] {
            let holder = Holder::new(Some(&own), owner.as_ref(), aliases, &Container::default());
            assert_eq!(holder.container.name.as_ref().map(Name::as_str), expected, "{own} {owner:?}");
        }
    }
}
