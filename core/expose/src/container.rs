//! The facts about a runtime's container on which its URL depends.

use std::collections::{BTreeMap, BTreeSet};

use model::compose::Member;
use model::web::WebPort;
use model::{Labels, PortProtocol, PublishedPorts, Runtime};

/// The label with which a container opts out.
pub(crate) const EXPOSE_LABEL: &str = "trunkline.expose";

/// The label that Swarm gives the containers of its tasks.
const TASK_LABEL: &str = "com.docker.swarm.task.id";

/// A container of Docker or of root's Podman.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    /// Its runtime.
    pub runtime: Runtime,
    /// Its full ID.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The name of its image, such as `jellyfin/jellyfin:latest`.
    pub image: String,
    /// Its labels, as [`Labels::mark_inherited`] returns them.
    pub labels: BTreeMap<String, String>,
    /// The ID of its main process, or `None` if it is not running.
    pub pid: Option<u32>,
    /// Its network namespace.
    pub namespace: Namespace,
    /// Whether it has `CAP_NET_ADMIN`.
    pub net_admin: bool,
    /// The names of its networks.
    pub networks: BTreeSet<String>,
    /// Its macvlan or ipvlan network, if it has no other through which a port of the host could lead to it.
    pub only_lan: Option<String>,
    /// The ports that the runtime publishes for it, or will when it starts.
    pub published: Vec<PublishedPorts>,
    /// The ports that its image or its configuration declares with `EXPOSE`.
    pub declared: BTreeSet<(PortProtocol, u16)>,
}

/// The network namespace of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Namespace {
    /// It has its own.
    Own,
    /// It uses the host's.
    Host,
    /// It is a sidecar of the container with this ID or name.
    SharedWith(String),
}

impl Container {
    /// Returns the Compose project and service that it runs.
    pub fn service(&self) -> Option<(&str, &str)> {
        Member::of(&self.labels).served()
    }

    /// Returns the identity that survives its recreation: `PROJECT/SERVICE`, or else its name.
    pub fn key(&self) -> String {
        match self.service() {
            Some((project, service)) => format!("{project}/{service}"),
            None => self.name.clone(),
        }
    }

    /// Returns `PROJECT/`, which stands for all services of its project.
    pub fn project_key(&self) -> Option<String> {
        self.service().map(|(project, _)| format!("{project}/"))
    }

    pub(crate) fn is_job(&self) -> bool {
        Member::of(&self.labels).is_job()
    }

    pub(crate) fn is_swarm_task(&self) -> bool {
        self.labels.get(TASK_LABEL).is_some_and(|value| !value.starts_with(Labels::FROM_IMAGE))
    }

    /// Returns the name of its image, without the registry, the namespace and the tag.
    pub(crate) fn program(&self) -> &str {
        let last = self.image.rsplit('/').next().unwrap_or_default();
        last.split([':', '@']).next().unwrap_or_default()
    }

    /// Returns its [program](Self::program) without the project. Compose calls the images that it builds
    /// `PROJECT-SERVICE`, and podman-compose calls them `PROJECT_SERVICE`.
    pub(crate) fn application(&self) -> &str {
        let program = self.program();
        if let Some((project, service)) = self.service()
            && program.strip_prefix(project).and_then(|rest| rest.strip_prefix(['-', '_'])) == Some(service)
        {
            return service;
        }
        program
    }

    /// Returns whether its label opts out. Any value but `true` does, so that a typo exposes nothing.
    pub(crate) fn has_opted_out(&self) -> bool {
        let value = self.labels.get(EXPOSE_LABEL).map(|value| value.trim_start_matches(Labels::FROM_IMAGE));
        value.is_some_and(|value| !value.eq_ignore_ascii_case("true"))
    }

    /// Returns whether the label that opts out may be its image's, in which case the user may not know about it.
    pub(crate) fn has_image_opted_out(&self) -> bool {
        self.has_opted_out() && self.labels.get(EXPOSE_LABEL).is_some_and(|value| value.starts_with(Labels::FROM_IMAGE))
    }

    /// Returns whether there is a port `web`, and its image declares it.
    pub(crate) fn declares(&self, web: Option<WebPort>) -> bool {
        web.is_some_and(|web| self.declared.contains(&(PortProtocol::Tcp, web.port)))
    }

    /// Returns whether `reference` is its name, its ID or its short ID.
    pub(crate) fn is_called(&self, reference: &str) -> bool {
        self.name == reference || self.id == reference || self.id.get(..12) == Some(reference)
    }

    /// Returns whether the name of its service or of its image contains the lowercase `word`.
    pub(crate) fn mentions(&self, word: &str) -> bool {
        let own = self.service().map_or(self.name.as_str(), |(_, service)| service);
        let image = self.image.rsplit('/').next().unwrap_or_default();
        [own, image].iter().any(|name| name.to_ascii_lowercase().contains(word))
    }
}
