//! Reads and validates policy files.
//!
//! The fields and their defaults are those of `NetworkPolicy` in `networking.k8s.io/v1`, with some additions.

mod missing_values;
mod rule;
mod selector;
mod yaml;

use std::collections::{BTreeMap, BTreeSet};

pub use yaml::ParseError;
use yaml::{Fields, Node};

use crate::policy::{Direction, Policy, Rule};
use crate::selector::{Key, Requirement, Workload};

/// The maximum size of a file, in bytes.
pub const MAX_FILE_BYTES: usize = 256 * 1024;

/// The maximum sum of [`Policy::combinations`] over all policies, which bounds the size of the kernel's tables.
pub const MAX_COMBINATIONS: usize = 16_384;

const TRUNKLINE: &str = "trunkline/v1";
const KUBERNETES: &str = "networking.k8s.io/v1";

const OBJECT: &[&str] = &["apiVersion", "kind", "metadata", "spec", "status"];

/// The fields of `ObjectMeta`. Most have no effect, but appear in the output of `kubectl get`.
const METADATA: &[&str] = &[
    "name",
    "namespace",
    "labels",
    "annotations",
    "creationTimestamp",
    "generation",
    "resourceVersion",
    "uid",
    "selfLink",
    "generateName",
    "finalizers",
    "managedFields",
    "ownerReferences",
    "deletionTimestamp",
    "deletionGracePeriodSeconds",
];

/// Parses a file with one or more YAML documents, each of which is a policy, a namespace or a list of those.
///
/// # Errors
/// Returns the first problem and its line. A file without policies is an error, and so is a key without a value if
/// that widens access.
pub fn parse(text: &str) -> Result<Vec<Policy>, ParseError> {
    let policies = parse_stored(text)?;
    for (first_line, source) in documents(&normalize(text)?) {
        if let Some(root) = yaml::read(&source, first_line)? {
            missing_values::check(&root)?;
        }
    }
    Ok(policies)
}

/// Parses a policy that some version has accepted. This must never become stricter, because one error would make all
/// stored policies invalid.
///
/// # Errors
/// Fails like [`parse()`], except that it reads a key without a value as absent.
pub fn parse_stored(text: &str) -> Result<Vec<Policy>, ParseError> {
    let text = normalize(text)?;

    let mut policies = Vec::new();
    let mut names = BTreeSet::new();
    let mut combinations = 0_usize;
    for (first_line, source) in documents(&text) {
        let Some(root) = yaml::read(&source, first_line)? else { continue };
        let read = match kind(&root)? {
            Some("List" | "NetworkPolicyList") => read_list(&root, &mut names)?,
            _ => vec![read_object(&root, &source, &mut names)?],
        };

        combinations = read.iter().map(Policy::combinations).fold(combinations, usize::saturating_add);
        if combinations > MAX_COMBINATIONS {
            return Err(root.error(format!(
                "the rules have more than {MAX_COMBINATIONS} combinations of a peer and a port; hint: use larger \
                 prefixes and port ranges"
            )));
        }
        policies.extend(read);
    }

    if policies.is_empty() {
        return Err(ParseError { line: 1, message: "the file contains no policies".into() });
    }
    Ok(policies)
}

/// Checks the size and the characters of a file, and converts its line endings.
fn normalize(text: &str) -> Result<String, ParseError> {
    if text.len() > MAX_FILE_BYTES {
        let message = format!("the file is larger than {} KiB", MAX_FILE_BYTES / 1024);
        return Err(ParseError { line: line_at(text, MAX_FILE_BYTES), message });
    }

    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    // The YAML parser would treat NUL as the end of the file, and `policy inspect` prints the text to a terminal.
    for (offset, c) in text.char_indices() {
        if (c.is_control() && !matches!(c, '\n' | '\t')) || c == '\u{feff}' {
            return Err(ParseError { line: line_at(&text, offset), message: format!("invalid character {c:?}") });
        }
    }
    Ok(text)
}

/// Returns the number of the line that contains the byte at `offset`, from 1.
fn line_at(text: &str, offset: usize) -> usize {
    1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count()
}

/// Splits a file into documents, each with the number of its first line.
///
/// A line that starts with a document marker cannot be part of a value (YAML 1.2.2, section 9.1.4).
fn documents(text: &str) -> Vec<(usize, String)> {
    let mut documents = vec![(1, String::new())];
    for (index, line) in text.lines().enumerate() {
        if let Some(rest) = strip_marker(line) {
            if rest.trim_ascii().is_empty() {
                documents.push((index + 2, String::new()));
            } else {
                documents.push((index + 1, format!("{rest}\n")));
            }
        } else if let Some((_, document)) = documents.last_mut() {
            document.push_str(line);
            document.push('\n');
        }
    }
    documents
}

/// Returns the rest of a line that starts with a document marker.
fn strip_marker(line: &str) -> Option<&str> {
    let rest = line.strip_prefix("---").or_else(|| line.strip_prefix("..."));
    rest.filter(|rest| rest.is_empty() || rest.starts_with([' ', '\t']))
}

/// Reads an object's kind. Another kind of object is a more useful error than its unknown fields.
fn kind(root: &Node) -> Result<Option<&str>, ParseError> {
    root.entries("a policy")?;
    let Some(node) = root.child("kind") else { return Ok(None) };
    match node.text("kind")? {
        kind @ ("NetworkPolicy" | "Namespace" | "List" | "NetworkPolicyList") => Ok(Some(kind)),
        _ => Err(node.error("kind must be NetworkPolicy, Namespace or List")),
    }
}

/// Reads the items of a list. Each is stored on its own, so it gets a document of its own.
fn read_list(root: &Node, names: &mut BTreeSet<String>) -> Result<Vec<Policy>, ParseError> {
    let fields = root.fields("a list", &["apiVersion", "kind", "metadata", "items"])?;

    let mut policies = Vec::new();
    for item in fields.list("items")? {
        let policy = read_object(item, &format!("{}\n", item.to_yaml(0).trim()), names)?;
        let is_stable = parse_stored(&policy.source).is_ok_and(|again| again == std::slice::from_ref(&policy));
        if !is_stable {
            return Err(item.error("the item is too large, or has a key that is not text"));
        }
        policies.push(policy);
    }
    Ok(policies)
}

/// Reads a policy or a namespace, and adds its name to `names`. Fails if the name is there already.
fn read_object(root: &Node, source: &str, names: &mut BTreeSet<String>) -> Result<Policy, ParseError> {
    let is_namespace = kind(root)? == Some("Namespace");
    let fields = root.fields("a policy", OBJECT)?;
    fields.required("kind")?;
    let metadata = fields.required("metadata")?.fields("metadata", METADATA)?;

    let policy = if is_namespace { read_namespace(&metadata)? } else { read_policy(&fields, &metadata)? };
    if !names.insert(policy.name.clone()) {
        return Err(metadata.error("name", format!("policy {} is defined twice", policy.name)));
    }
    Ok(Policy { source: source.to_owned(), ..policy })
}

fn read_namespace(metadata: &Fields<'_>) -> Result<Policy, ParseError> {
    let name_node = metadata.required("name")?;
    let name = selector::read_namespace_name(name_node, "name")?;
    let mut labels = BTreeMap::new();
    for (key, _, node) in metadata.mapping("labels")? {
        let value = node.text("a label's value")?;
        labels.insert(key.to_owned(), value.to_owned());
    }

    let empty = Policy::deny_all(&format!("namespace:{name}"), BTreeSet::new());
    Ok(Policy { ingress: None, egress: None, declares: Some((name.to_owned(), labels)), ..empty })
}

fn read_policy(fields: &Fields<'_>, metadata: &Fields<'_>) -> Result<Policy, ParseError> {
    let version = fields.required("apiVersion")?.text("apiVersion")?;
    if ![TRUNKLINE, KUBERNETES].contains(&version) {
        return Err(fields.error("apiVersion", format!("apiVersion must be {TRUNKLINE} or {KUBERNETES}")));
    }

    let namespace = match metadata.get("namespace") {
        Some(node) => Some(selector::read_namespace_name(node, "namespace")?),
        None if version == KUBERNETES => Some(Workload::DEFAULT_NAMESPACE),
        None => None,
    };
    let name_node = metadata.required("name")?;
    let name = selector::read_name(name_node, "name")?;
    let name = match namespace {
        None | Some(Workload::DEFAULT_NAMESPACE) => name.to_owned(),
        Some(namespace) => format!("{namespace}/{name}"),
    };

    let known = ["networks", "containerSelector", "podSelector", "policyTypes", "ingress", "egress"];
    let spec = fields.required("spec")?.fields("spec", &known)?;
    let mut selector = selector::read_containers(&spec)?.unwrap_or_default();
    if let Some(namespace) = namespace {
        selector.0.push(Requirement::equals(Key::Namespace, namespace));
    }

    Ok(Policy {
        name,
        networks: selector::read_names(&spec, "networks")?,
        selector,
        ingress: read_rules(&spec, Direction::Ingress, namespace)?,
        egress: read_rules(&spec, Direction::Egress, namespace)?,
        source: String::new(),
        declares: None,
    })
}

/// Reads the rules of one direction. Returns `None` if the policy does not isolate it.
fn read_rules(
    spec: &Fields<'_>,
    direction: Direction,
    namespace: Option<&str>,
) -> Result<Option<Vec<Rule>>, ParseError> {
    let types = spec.list("policyTypes")?.iter().map(read_type).collect::<Result<Vec<_>, _>>()?;
    let field = direction.to_string();
    let rules = spec.list(&field)?.iter().map(|rule| rule::read(rule, direction, namespace));
    let rules = rules.collect::<Result<Vec<_>, _>>()?;

    let is_isolated = if types.is_empty() {
        direction == Direction::Ingress || !rules.is_empty()
    } else {
        types.contains(&direction)
    };
    if !is_isolated && !rules.is_empty() {
        let message = format!("the {field} rules would have no effect; hint: add {direction:?} to policyTypes");
        return Err(spec.error(&field, message));
    }
    Ok(is_isolated.then_some(rules))
}

fn read_type(node: &Node) -> Result<Direction, ParseError> {
    match node.text("a policy type")? {
        "Ingress" => Ok(Direction::Ingress),
        "Egress" => Ok(Direction::Egress),
        other => Err(node.error(format!("unknown policy type {other:?}; hint: use Ingress or Egress"))),
    }
}

#[cfg(test)]
mod tests;
