//! Tells a container's own labels from those of its image, which could claim any project or name.
//!
//! Docker 29 forgets the image of a running container when a build or a pull replaces it, so the answer is saved.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use model::{Runtime, compose};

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

/// Returns the labels that a `container` may have from an image that is unknown.
///
/// A service whose image was replaced before it was first exposed must still be known by its project. Its Compose
/// labels therefore count if its name or an alias confirms them, because an image can set neither.
pub(super) fn possibly_inherited(container: &ContainerDetails) -> BTreeMap<String, String> {
    let mut labels = container.config.labels.clone();
    // The one-off and Swarm labels can only keep a container from being exposed. An image gains nothing by forging
    // them, so treat them as the container's own.
    labels.retain(|key, _| key != compose::ONE_OFF && !key.starts_with("com.docker.swarm."));
    let Some((project, service)) = labels.get(compose::PROJECT).zip(labels.get(compose::SERVICE)) else {
        return labels;
    };

    let name = container.name.trim_start_matches('/');
    let has_alias = container.network_settings.networks.values().any(|settings| settings.aliases.contains(service));
    let has_name = name == service || name.starts_with(&format!("{project}-{service}-"));
    let is_composed = labels.keys().any(|key| key.ends_with(".compose.config-hash"));
    if is_composed && (has_alias || has_name) {
        labels.remove(compose::PROJECT);
        labels.remove(compose::SERVICE);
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
            let inherited = possibly_inherited(&serde_json::from_value(container).unwrap());
            assert_eq!(inherited.contains_key(compose::PROJECT), !counts, "{name}");
            assert!(inherited.contains_key("trunkline.port"), "{name}");
        }
    }
}
