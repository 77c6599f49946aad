//! The identity of an endpoint, and the selectors that match it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use model::Labels;

/// The properties of an endpoint that policies can select.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The name of the endpoint's network.
    pub network: String,
    /// The endpoint's container, or `None` if its runtime has not described it yet.
    ///
    /// An unknown container is isolated by every policy that could select it, and gains nothing from a selector that
    /// might not match it.
    pub container: Option<Workload>,
}

/// A container, pod or job, as its runtime describes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Workload {
    /// The container's name.
    pub name: String,
    /// The Kubernetes or Nomad namespace, or [`Workload::DEFAULT_NAMESPACE`] under other runtimes.
    pub namespace: String,
    /// The container's labels, with the markers of [`Labels`] for those that are unknown or may come from its image.
    /// An omitted value counts as a hidden secret, so pass recorded labels through [`model::SecretLabels`].
    pub labels: BTreeMap<String, String>,
}

impl Workload {
    /// The namespace of containers whose runtime has no namespaces.
    pub const DEFAULT_NAMESPACE: &str = "default";
    /// Precedes a user's name in the namespace of their rootless containers. No other namespace contains a colon.
    pub const USER_PREFIX: &str = "user:";
}

/// A set of conditions that a container must all meet. The default selector matches every container.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Selector(pub(crate) Vec<Requirement>);

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Requirement {
    pub(crate) key: Key,
    pub(crate) operator: Operator,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    Name,
    Namespace,
    Label(String),
    /// A label of namespaces, and the declared namespaces that meet the requirement. Others have unknown labels.
    NamespaceLabel(String, BTreeSet<String>),
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operator {
    In(BTreeSet<String>),
    /// Also matches a container that lacks the label, as in Kubernetes.
    NotIn(BTreeSet<String>),
    Exists,
    DoesNotExist,
}

impl Selector {
    /// Returns whether the selector matches every container.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the selector is certain to match `identity`.
    pub fn matches(&self, identity: &Identity) -> bool {
        self.0.iter().all(|requirement| requirement.is_met(identity) == Some(true))
    }

    /// Returns whether the selector matches `identity`, or might do so if all of its labels were known and trusted.
    pub fn may_match(&self, identity: &Identity) -> bool {
        self.0.iter().all(|requirement| requirement.is_met(identity) != Some(false))
    }

    /// Finds the `namespaces` that meet the requirements on their labels.
    pub(crate) fn resolve(&mut self, namespaces: &BTreeMap<String, BTreeMap<String, String>>) {
        for Requirement { key, operator } in &mut self.0 {
            let Key::NamespaceLabel(label, found) = key else { continue };
            let meeting =
                namespaces.iter().filter(|(_, labels)| operator.accepts(labels.get(label).map(String::as_str)));
            *found = meeting.map(|(name, _)| name.clone()).collect();
        }
    }

    /// Returns whether the selector compares the label `key` with a value that looks secret.
    pub(crate) fn needs_secret(&self, key: &str) -> bool {
        self.0.iter().any(|it| matches!(&it.key, Key::Label(own) if own == key && it.operator.needs_secret(key)))
    }

    /// Returns whether the selector has a requirement on namespace labels that no declared namespace meets.
    pub fn lacks_namespace(&self) -> bool {
        self.0.iter().any(|it| matches!(&it.key, Key::NamespaceLabel(_, found) if found.is_empty()))
    }
}

impl Requirement {
    pub(crate) fn equals(key: Key, value: &str) -> Self {
        Self { key, operator: Operator::In(BTreeSet::from([value.to_owned()])) }
    }

    /// Returns `None` if the answer depends on something unknown, or on a label that may come from an image.
    fn is_met(&self, identity: &Identity) -> Option<bool> {
        let Workload { name, namespace, labels } = identity.container.as_ref()?;
        let value = match &self.key {
            Key::Name => name,
            Key::Namespace => namespace,
            Key::NamespaceLabel(_, found) => return Some(found.contains(namespace)),
            Key::Label(key) => match labels.get(key) {
                Some(value) if value.ends_with(Labels::OMITTED) && self.operator.needs_secret(key) => return None,
                Some(value) => value,
                None if labels.contains_key(Labels::UNKNOWN) => return None,
                None => return Some(self.operator.accepts(None)),
            },
        };

        let Some(inherited) = value.strip_prefix(Labels::FROM_IMAGE) else {
            return Some(self.operator.accepts(Some(value)));
        };
        let with_label = self.operator.accepts(Some(inherited));
        let without_label = self.operator.accepts(None);
        (with_label == without_label).then_some(with_label)
    }
}

impl Operator {
    fn needs_secret(&self, key: &str) -> bool {
        let (Operator::In(values) | Operator::NotIn(values)) = self else { return false };
        values.iter().any(|value| Labels::looks_secret(key, value))
    }

    fn accepts(&self, value: Option<&str>) -> bool {
        match self {
            Operator::In(values) => value.is_some_and(|value| values.contains(value)),
            Operator::NotIn(values) => !value.is_some_and(|value| values.contains(value)),
            Operator::Exists => value.is_some(),
            Operator::DoesNotExist => value.is_none(),
        }
    }
}

impl fmt::Display for Selector {
    /// Formats the selector in a syntax like that of `kubectl --selector`, such as `name db,tier in (a,b)`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.is_empty() {
            return f.write_str("all containers");
        }
        f.write_str(&self.0.iter().map(ToString::to_string).collect::<Vec<_>>().join(","))
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, equals) = match &self.key {
            Key::Name => ("name".into(), " "),
            Key::Namespace => ("namespace".into(), " "),
            Key::Label(key) => (key.clone(), "="),
            Key::NamespaceLabel(key, _) => (format!("namespace:{key}"), "="),
        };

        let list = |values: &BTreeSet<String>| values.iter().map(String::as_str).collect::<Vec<_>>().join(",");
        match &self.operator {
            Operator::In(values) if values.len() == 1 => write!(f, "{key}{equals}{}", list(values)),
            Operator::In(values) => write!(f, "{key} in ({})", list(values)),
            Operator::NotIn(values) => write!(f, "{key} notin ({})", list(values)),
            Operator::Exists => f.write_str(&key),
            Operator::DoesNotExist => write!(f, "!{key}"),
        }
    }
}
