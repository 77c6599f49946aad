//! The runtime-independent description of a container.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::dns::ProjectNames;
use crate::{Name, NameKind};

/// A container as its runtime describes it. Every frontend translates its protocol into this type.
///
/// A field is absent if the runtime does not provide it, or if its value is not a valid name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Container {
    /// The runtime's ID of the container.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<Name>,
    /// The name by which the user knows the container or pod.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<Name>,
    /// The scope in which `name` is unique, such as a Kubernetes namespace or a rootless container's user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Name>,
    /// The Nomad task group, if `name` is a job. The replicas of a group have the same names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<Name>,
    /// The container's hostname.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname: Option<Name>,
    /// The last of the endpoint's aliases, if Podman has added it for the container's hostname.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hostname_alias: Option<Name>,
    /// Whether a user without privileges controls the container, and chose all fields except `namespace`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rootless: bool,
    /// Whether the runtime has reported that the container has `CAP_NET_ADMIN`, so that it may be a router.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub net_admin: bool,
    /// Whether the container's configured sysctls disable IPv6. It is absent unless they have been read from Docker.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disables_ipv6: Option<bool>,
    /// The DNS servers that the user has chosen with `--dns`. It is absent unless they have been read from Podman.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns_servers: Option<Vec<IpAddr>>,
    /// The short names in the container's Compose project, each with the containers that have it, even if they are
    /// stopped. It is absent unless they have been read from Podman.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project_names: Option<ProjectNames>,
}

impl Container {
    /// Returns the advice to run `command` in the container's runtime. Root's Podman knows no rootless containers.
    pub fn instruction(&self, command: &str) -> String {
        match &self.namespace {
            Some(user) if self.rootless => format!("as user {user}, run `{command}`"),
            _ => format!("run `{command}`"),
        }
    }

    /// Returns the first 12 characters of its ID, as runtimes show it.
    pub fn short_id(&self) -> Option<&str> {
        self.id.as_ref()?.as_str().get(..12)
    }

    /// Converts a runtime's value into a field. An unusable name is dropped, because it must not fail the attach.
    pub fn field(text: &str) -> Option<Name> {
        Name::new(NameKind::Endpoint, text).ok()
    }

    /// Converts free-form text into a field, replacing the characters that names cannot contain with `-`.
    pub fn sanitized_field(text: &str) -> Option<Name> {
        let text = text.replace(|c: char| !c.is_ascii_alphanumeric() && !matches!(c, '_' | '.'), "-");
        Self::field(text.trim_start_matches(['_', '.', '-']))
    }

    /// Returns `name` as the LAN learns it, in `.local` and through DHCP. A rootless container's names start with its
    /// user's, so that they cannot stand for a device or for one of root's containers.
    pub fn name_on_lan(&self, name: &str) -> String {
        match &self.namespace {
            Some(user) if self.rootless => format!("{}-{name}", user.as_str().replace('.', "-")),
            _ => name.to_owned(),
        }
    }

    /// Returns whether nothing is known about the container.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
