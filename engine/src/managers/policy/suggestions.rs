//! Suggests what a policy's author meant by a name that matches nothing. Compose adds a prefix to every name.

use model::compose::{self, Member};
use policy::{Identity, Selector};

use crate::context::Context;

/// Returns the hint for a network that does not exist, if others have a similar name.
pub(super) fn for_network(cx: &Context, missing: &str) -> Option<String> {
    let registry = cx.registry.lock();
    let names: Vec<&str> = registry.networks.values().map(|network| network.name.as_str()).collect();
    let suffix = format!("_{missing}");
    let mut similar: Vec<&str> = names.iter().copied().filter(|name| name.ends_with(&suffix)).collect();
    if similar.is_empty() {
        similar.push(model::option::nearest(missing, names.into_iter())?);
    }
    Some(format!("did you mean {}?", similar.join(" or ")))
}

/// Returns the hint for a selector that matches none of `identities`.
pub(super) fn for_selector<'a>(selector: &Selector, identities: impl Iterator<Item = &'a Identity>) -> String {
    for identity in identities {
        let Some(container) = &identity.container else { continue };
        let Some(service) = Member::of(&container.labels).service else { continue };

        let mut renamed = container.clone();
        service.clone_into(&mut renamed.name);
        if selector.matches(&Identity { network: identity.network.clone(), container: Some(renamed) }) {
            return format!(
                "Compose names the container {}, so select it with matchLabels: {{{}: {service}}}",
                container.name,
                compose::SERVICE
            );
        }
    }
    "see the names and labels that count with `trunkline endpoint ls --format json`".into()
}
