//! Tests that hiding a label's value never changes which containers a policy selects, unless it could have matched.

#![allow(clippy::unwrap_used, reason = "tests fail by panicking")]

use std::collections::BTreeMap;

use model::{Labels, SecretLabels};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use trunkline_policy::{Identity, Selector, Workload};

type Map = BTreeMap<String, String>;

const KEYS: &[&str] = &["app", "routing.key", "auth", "dbPass", "db_pass", "db.password", "a/b/c", "*"];
/// Values that a selector can name, of which the longer ones look secret under some keys.
const WORDS: &[&str] = &["", "db", "hunter2", "orders.created.eu", "0123456789abcdef"];
/// Values that no selector can name, including those that resemble the markers.
const TEXTS: &[&str] = &["orders.*", "orders created in the EU", "image:db", "<omitted>", "image:<omitted>"];

#[derive(Debug, Clone)]
struct Requirement {
    key: &'static str,
    operator: &'static str,
    values: Vec<&'static str>,
}

impl Requirement {
    fn accepts(&self, value: Option<&String>) -> bool {
        let is_listed = value.is_some_and(|value| self.values.contains(&value.as_str()));
        match self.operator {
            "In" => is_listed,
            "NotIn" => !is_listed,
            "Exists" => value.is_some(),
            _ => value.is_none(),
        }
    }
}

#[derive(Debug)]
struct Container {
    /// The labels in the endpoint's options, which take precedence.
    options: Map,
    own: Map,
    image: Map,
}

impl Container {
    fn all_labels(&self) -> Map {
        self.image.clone().into_iter().chain(self.own.clone()).collect()
    }

    fn value(&self, key: &str) -> Option<&String> {
        self.options.get(key).or(self.own.get(key)).or(self.image.get(key))
    }

    /// Evaluates `requirement` on the original labels. A label that the image also has may or may not count.
    fn meets(&self, requirement: &Requirement) -> Option<bool> {
        let value = self.value(requirement.key);
        let answer = requirement.accepts(value);
        let may_be_inherited = !self.options.contains_key(requirement.key) && self.image.get(requirement.key) == value;
        (!may_be_inherited || answer == requirement.accepts(None)).then_some(answer)
    }

    /// Returns whether the container has a secret where `requirement` names a value that would be one too.
    fn has_secret_for(&self, Requirement { key, values, .. }: &Requirement) -> bool {
        let is_secret = |value: &str| Labels::check(key, value).is_ok() && Labels::looks_secret(key, value);
        self.value(key).is_some_and(|value| is_secret(value)) && values.iter().any(|value| is_secret(value))
    }

    /// Records the labels as an attach does. `keeps_secrets` stands for a policy that selects by them.
    fn record(&self, keeps_secrets: bool) -> Identity {
        let mut labels = Labels::new(self.options.clone()).unwrap();
        let mut secrets = SecretLabels::hide(&mut labels, |_| keeps_secrets);
        let marked = Labels::mark_inherited(&self.all_labels(), Some(&self.image));
        // Docker reports a container again after every event.
        for _ in 0..2 {
            (labels, secrets) = secrets.add_container_labels(&labels, &marked, |_| keeps_secrets).unwrap();
        }

        let workload =
            Workload { name: "c".into(), namespace: "default".into(), labels: secrets.for_selectors(&labels) };
        Identity { network: "n".into(), container: Some(workload) }
    }
}

fn labels(values: Vec<&'static str>) -> impl Strategy<Value = Map> {
    let key = prop::sample::select(KEYS).prop_map(String::from);
    prop::collection::btree_map(key, prop::sample::select(values).prop_map(String::from), 0..6)
}

fn container() -> impl Strategy<Value = Container> {
    let any_labels = || labels([WORDS, TEXTS].concat());
    (labels(WORDS.to_vec()), any_labels(), any_labels()).prop_map(|(mut options, own, image)| {
        options.retain(|key, value| Labels::check(key, value).is_ok());
        Container { options, own, image }
    })
}

/// Generates the requirements that `apply` accepts, each with its selector.
fn requirement() -> impl Strategy<Value = (Requirement, Selector)> {
    let operator = prop::sample::select(&["In", "NotIn", "Exists", "DoesNotExist"][..]);
    let value = prop::sample::select([WORDS, WORDS, TEXTS].concat());
    let parts = (prop::sample::select(KEYS), operator, prop::collection::vec(value, 1..3));
    parts.prop_filter_map("apply refuses it", |(key, operator, values)| {
        let values = if operator.ends_with("In") { values } else { Vec::new() };
        let source = format!(
            "{{apiVersion: trunkline/v1, kind: NetworkPolicy, metadata: {{name: p}}, spec: {{containerSelector: \
             {{matchExpressions: [{{key: {key:?}, operator: {operator}, values: {values:?}}}]}}}}}}"
        );
        let selector = trunkline_policy::parse(&source).ok()?.remove(0).selector;
        Some((Requirement { key, operator, values }, selector))
    })
}

fn answer(selector: &Selector, identity: &Identity) -> Option<bool> {
    let matches = selector.matches(identity);
    (matches == selector.may_match(identity)).then_some(matches)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 4000, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// A selector is the conjunction of its requirements, so one requirement stands for all selectors.
    #[test]
    fn recorded_labels_answer_like_the_originals(container in container(), (requirement, selector) in requirement()) {
        let expected = container.meets(&requirement);
        prop_assert_eq!(answer(&selector, &container.record(true)), expected);

        let found = answer(&selector, &container.record(false));
        if found.is_some() || !container.has_secret_for(&requirement) {
            prop_assert_eq!(found, expected);
        }
    }
}
