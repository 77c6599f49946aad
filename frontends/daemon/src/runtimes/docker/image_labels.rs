//! Tells a container's own labels from those of its image, which could claim any project or name.
//!
//! Docker 29 forgets the image of a running container when a build or a pull replaces it, so the answer is saved.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use model::compose::{self, Member, Role};
use model::{Labels, Runtime};

use crate::runtimes::docker::client::Client;
use crate::runtimes::docker::notes::Notes;
use crate::runtimes::docker::objects::ContainerDetails;

/// The labels that each container shares with its image, by the container's ID.
pub(super) type InheritedLabels = Notes<BTreeMap<String, String>>;

impl InheritedLabels {
    pub(super) fn of_runtime(runtime: Runtime, state_dir: &Path) -> Self {
        Self::new(state_dir.join(format!("{runtime}-labels")))
    }

    /// Returns the labels that `container` shares with its image, or `None` if the image was gone before it was read.
    /// Neither can change, so the runtime is queried only once.
    pub(super) fn read(
        &self,
        client: &Client,
        container: &ContainerDetails,
    ) -> io::Result<Option<BTreeMap<String, String>>> {
        if let Some(known) = self.get(&container.id) {
            return Ok(Some(known));
        }

        let inherited = client.inherited_labels(&container.image, &container.config.labels)?;
        let is_job = container.host_config.auto_remove && container.host_ports().is_empty();
        if !is_job && let Some(inherited) = &inherited {
            self.put(&container.id, inherited);
        }
        Ok(inherited)
    }
}

/// Returns the labels of a `container`, with those marked that it has `inherited`, or may have if that is unknown.
pub(super) fn marked(
    container: &ContainerDetails,
    inherited: Option<BTreeMap<String, String>>,
) -> BTreeMap<String, String> {
    let inherited = inherited.unwrap_or_else(|| possibly_inherited(container));
    Labels::mark_inherited(&container.config.labels, Some(&inherited))
}

/// Returns the labels that a `container` may have from an image that is unknown.
///
/// A service whose image was replaced before it was first read must still be known by its project. Its Compose
/// labels therefore count if its name or an alias confirms them, because an image can set neither.
fn possibly_inherited(container: &ContainerDetails) -> BTreeMap<String, String> {
    let mut labels = container.config.labels.clone();
    // Swarm's labels can only keep a container from being exposed. An image gains nothing by forging them, so treat
    // them as the container's own. The same holds for the label of a one-off container.
    let member = Member::of(&container.config.labels);
    labels.retain(|key, _| !key.starts_with("com.docker.swarm."));
    if member.role == Some(Role::OneOff) {
        labels.remove(compose::ONE_OFF);
    }
    let Some((project, service)) = member.project.zip(member.service) else { return labels };

    let name = container.name.trim_start_matches('/');
    let mut aliases = container.network_settings.networks.values().flat_map(|settings| &settings.aliases);
    let has_name = name == service || name.starts_with(&format!("{project}-{service}-"));
    if has_name || aliases.any(|alias| alias == service) {
        labels.retain(|key, _| !compose::is_role_key(key));
    }
    labels
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn project_counts_only_if_the_container_confirms_it() {
        let labels = json!({
            compose::PROJECT: "home",
            compose::SERVICE: "vault",
            "com.docker.compose.config-hash": "1",
            "trunkline.port": "22",
        });
        for (name, alias, counts) in [("/home-vault-1", "a", true), ("/safe", "vault", true), ("/game", "a", false)] {
            let settings = json!({"Networks": {"back": {"Aliases": [alias]}}});
            let container = json!({"Name": name, "Config": {"Labels": labels}, "NetworkSettings": settings});
            let labels = marked(&serde_json::from_value(container).unwrap(), None);
            assert_eq!(Member::of(&labels).served(), counts.then_some(("home", "vault")), "{name}");
            assert_eq!(labels["trunkline.port"], "image:22", "{name}");
        }
    }
}
