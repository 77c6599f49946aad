//! Tells the two kinds of omitted label values apart.
//!
//! [`Labels::OMITTED`] stands both for a secret, which a selector might have matched, and for a value that no selector
//! can name. A second marker would make the record invalid for other versions, so the secrets are listed beside it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{Error, Labels};

/// The keys of the labels whose values are omitted only because they look secret.
///
/// The list is absent if none of the keys can have such a value. It is also absent from the records of versions that
/// did not write it, in which any omitted value may be a secret.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(transparent)]
pub struct SecretLabels(Option<BTreeSet<String>>);

impl SecretLabels {
    /// Takes the place of an omitted value that no selector can name. It is never stored.
    const UNSELECTABLE: &str = "<unselectable>";

    /// Omits the values of `labels` that look secret, unless their key `is_selected` by a policy, and lists them.
    pub fn hide(labels: &mut Labels, is_selected: impl Fn(&str) -> bool) -> Self {
        labels.omit_secrets(is_selected);
        Self::new(labels, possible_secrets(labels))
    }

    /// Adds the labels of a `container` to `labels`, as [`Labels::with_container_labels`] does, and returns the result
    /// with its list.
    ///
    /// # Errors
    /// Fails if the result exceeds [`Labels::MAX_BYTES`].
    pub fn add_container_labels(
        &self,
        labels: &Labels,
        container: &BTreeMap<String, String>,
        is_selected: impl Fn(&str) -> bool,
    ) -> Result<(Labels, Self), Error> {
        let all = labels.with_container_labels(container, is_selected)?;
        let mut keys = self.0.clone().unwrap_or_else(|| possible_secrets(labels));
        for (key, value) in container.iter().filter(|(key, _)| !labels.contains_key(*key)) {
            let is_selectable = Labels::check(key, Labels::split_origin(value).1).is_ok();
            if is_selectable && all.get(key).is_some_and(|recorded| is_omitted(recorded)) {
                keys.insert(key.clone());
            }
        }
        let secrets = Self::new(&all, keys);
        Ok((all, secrets))
    }

    /// Returns whether there is no list.
    pub fn is_absent(&self) -> bool {
        self.0.is_none()
    }

    /// Returns `labels` as policies see them: only a value that may be a secret is still [`Labels::OMITTED`].
    pub fn for_selectors(&self, labels: &Labels) -> BTreeMap<String, String> {
        let mut labels = (**labels).clone();
        for (key, value) in &mut labels {
            if is_omitted(value) && self.0.as_ref().is_some_and(|secrets| !secrets.contains(key)) {
                *value = [Labels::split_origin(value).0, Self::UNSELECTABLE].concat();
            }
        }
        labels
    }

    fn new(labels: &Labels, keys: BTreeSet<String>) -> Self {
        Self(labels.keys().any(|key| Labels::may_be_secret(key)).then_some(keys))
    }
}

fn possible_secrets(labels: &Labels) -> BTreeSet<String> {
    let omitted = labels.iter().filter(|(key, value)| Labels::may_be_secret(key) && is_omitted(value));
    omitted.map(|(key, _)| key.clone()).collect()
}

fn is_omitted(value: &str) -> bool {
    Labels::split_origin(value).1 == Labels::OMITTED
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECRET: &str = "0123456789abcdef";

    fn map(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
        pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn omitted_value_in_a_record_without_a_list_stays_a_possible_secret() {
        let stored = Labels::try_from(map(&[("a.key", Labels::OMITTED)])).unwrap();
        assert_eq!(SecretLabels::default().for_selectors(&stored), *stored);

        let container = map(&[("a.key", SECRET)]);
        let (labels, secrets) = SecretLabels::default().add_container_labels(&stored, &container, |_| false).unwrap();
        assert_eq!(secrets.for_selectors(&labels), *stored);
    }

    #[test]
    fn secret_in_an_option_stays_a_secret_whatever_the_container_has() {
        let mut options = Labels::new(map(&[("a.key", SECRET)])).unwrap();
        let secrets = SecretLabels::hide(&mut options, |_| false);
        let (labels, secrets) = secrets.add_container_labels(&options, &map(&[("a.key", "*")]), |_| false).unwrap();
        assert_eq!(secrets.for_selectors(&labels)["a.key"], Labels::OMITTED);
    }
}
