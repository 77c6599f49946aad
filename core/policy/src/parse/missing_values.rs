//! Rejects the keys without a value that widen access. They usually remain after the last entry was commented out.

use crate::parse::yaml::{Node, ParseError};

/// Checks a valid policy or a list of those.
pub(super) fn check(object: &Node) -> Result<(), ParseError> {
    for item in object.child("items").map(Node::items).unwrap_or_default() {
        check(item)?;
    }

    let Some(spec) = object.child("spec") else { return Ok(()) };
    let is_ours = object.child("apiVersion").is_some_and(|version| version.text("") == Ok(super::TRUNKLINE));
    if is_ours && let Some(metadata) = object.child("metadata") {
        require_value(metadata, "namespace", "omit it to match all namespaces")?;
    }
    // Common Kubernetes files leave their own selector empty. Without rules, that only isolates more containers.
    let rules = Vec::from_iter(["ingress", "egress"].into_iter().filter_map(|field| spec.child(field)));
    if is_ours && rules.iter().any(|list| !list.items().is_empty()) {
        check_own_selector(spec)?;
    }
    // Without these types, only a rule makes a policy isolate egress.
    if spec.child("policyTypes").is_none_or(|types| types.items().is_empty()) {
        require_value(spec, "egress", "add `policyTypes: [Ingress, Egress]` to deny all egress, or omit it")?;
    }
    rules.into_iter().try_for_each(check_rules)
}

/// Checks the selector of the containers to which the rules apply. An empty one opens those that other policies close.
fn check_own_selector(spec: &Node) -> Result<(), ParseError> {
    for field in ["containerSelector", "podSelector"] {
        let hint = format!("write `{field}: {{}}` to apply the rules to all containers");
        require_value(spec, field, &hint)?;
        if let Some(selector) = spec.child(field) {
            require_value(selector, "matchLabels", &hint)?;
            require_value(selector, "matchExpressions", &hint)?;
        }
    }
    Ok(())
}

/// Checks a list of rules, or any part of one.
fn check_rules(node: &Node) -> Result<(), ParseError> {
    require_value(node, "from", "remove the rule to allow nobody, or write `from: []` to allow everyone")?;
    require_value(node, "to", "remove the rule to allow nobody, or write `to: []` to allow everyone")?;
    require_value(node, "ports", "remove the rule to allow nothing, or write `ports: []` to allow all ports")?;
    require_value(node, "protocol", "write `protocol: TCP` for the default")?;
    require_value(node, "except", "write `except: []` to allow everyone in this peer")?;
    require_value(node, "matchLabels", "remove the peer, or write `matchLabels: {}` to match everyone")?;
    require_value(node, "matchExpressions", "remove the peer, or write `matchExpressions: []` to match everyone")?;

    let values = node.entries("").unwrap_or_default().into_iter().map(|(.., value)| value);
    values.chain(node.items()).try_for_each(check_rules)
}

fn require_value(node: &Node, field: &str, hint: &str) -> Result<(), ParseError> {
    match node.entries("").unwrap_or_default().into_iter().find(|(text, ..)| *text == field) {
        Some((_, key, value)) if value.is_null() => Err(key.error(format!("{field} needs a value; hint: {hint}"))),
        _ => Ok(()),
    }
}
