//! Reads and validates policy files.
//!
//! The fields and their defaults are those of `NetworkPolicy` in `networking.k8s.io/v1`, with some additions.

mod rule;
mod selector;
mod yaml;

use crate::policy::{Direction, Policy, Rule};
use crate::selector::{Key, Requirement, Workload};
use rule::read_rule;
use selector::{read_container_selector, read_name, read_names};
use std::collections::BTreeSet;
use yaml::{Fields, Node};

pub use yaml::ParseError;

/// The maximum size of a file, in bytes.
pub const MAX_FILE_BYTES: usize = 256 * 1024;

/// The maximum sum of [`Policy::combinations`] over all policies, which bounds the size of the kernel's tables.
pub const MAX_COMBINATIONS: usize = 16_384;

const TRUNKLINE: &str = "trunkline/v1";
const KUBERNETES: &str = "networking.k8s.io/v1";

/// The fields after the first two have no effect in Kubernetes either, and appear in the output of `kubectl get`.
const METADATA: &[&str] =
    &["name", "namespace", "labels", "annotations", "creationTimestamp", "generation", "resourceVersion", "uid"];

/// Parses a file with one or more YAML documents, each of which is a policy.
///
/// # Errors
/// Returns the first problem and its line. A file without policies is an error.
pub fn parse(text: &str) -> Result<Vec<Policy>, ParseError> {
    let text = normalize(text)?;
    let (mut policies, mut names, mut combinations) = (Vec::new(), BTreeSet::new(), 0_usize);
    for (first_line, source) in documents(&text) {
        let Some(root) = yaml::read(&source, first_line)? else { continue };
        let policy = read_policy(&root, &source, &mut names)?;
        combinations = combinations.saturating_add(policy.combinations());
        if combinations > MAX_COMBINATIONS {
            return Err(root.error(format!(
                "the rules have more than {MAX_COMBINATIONS} combinations of a peer and a port; hint: use larger \
                 prefixes and port ranges"
            )));
        }
        policies.push(policy);
    }
    if policies.is_empty() {
        return Err(ParseError { line: 1, message: "the file contains no policies".into() });
    }
    Ok(policies)
}

/// Checks the size and the characters of a file, and converts its line endings.
fn normalize(text: &str) -> Result<String, ParseError> {
    let line_at = |text: &str, offset| 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
    if text.len() > MAX_FILE_BYTES {
        let message = format!("the file is larger than {} KiB", MAX_FILE_BYTES / 1024);
        return Err(ParseError { line: line_at(text, MAX_FILE_BYTES), message });
    }
    let text = text.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
    // The YAML parser would treat NUL as the end of the file, and `policy inspect` prints the text to a terminal.
    match text.char_indices().find(|(_, c)| (c.is_control() && !matches!(c, '\n' | '\t')) || *c == '\u{feff}') {
        Some((offset, c)) => {
            Err(ParseError { line: line_at(&text, offset), message: format!("invalid character {c:?}") })
        }
        None => Ok(text),
    }
}

/// Splits a file into documents, each with the number of its first line.
///
/// A line that starts with a document marker cannot be part of a value (YAML 1.2.2, section 9.1.4).
fn documents(text: &str) -> Vec<(usize, String)> {
    let mut documents = vec![(1, String::new())];
    for (index, line) in text.lines().enumerate() {
        let rest = line.strip_prefix("---").or_else(|| line.strip_prefix("..."));
        match (rest.filter(|rest| rest.is_empty() || rest.starts_with([' ', '\t'])), documents.last_mut()) {
            (Some(rest), _) if rest.trim_ascii().is_empty() => documents.push((index + 2, String::new())),
            (Some(rest), _) => documents.push((index + 1, format!("{rest}\n"))),
            (None, Some((_, document))) => document.extend([line, "\n"]),
            (None, None) => {}
        }
    }
    documents
}

fn read_policy(root: &Node, source: &str, names: &mut BTreeSet<String>) -> Result<Policy, ParseError> {
    // Another kind of object is a more useful error than its unknown fields.
    if let Some((.., kind)) = root.entries("a policy")?.into_iter().find(|(key, ..)| *key == "kind")
        && kind.text("kind")? != "NetworkPolicy"
    {
        return Err(kind.error("kind must be NetworkPolicy; hint: separate several policies with a line of ---"));
    }
    let fields = root.fields("a policy", &["apiVersion", "kind", "metadata", "spec"])?;
    fields.required("kind")?;
    let version = fields.required("apiVersion")?.text("apiVersion")?;
    if ![TRUNKLINE, KUBERNETES].contains(&version) {
        return Err(fields.error("apiVersion", format!("apiVersion must be {TRUNKLINE} or {KUBERNETES}")));
    }
    let metadata = fields.required("metadata")?.fields("metadata", METADATA)?;
    let namespace = metadata.get("namespace").map(|node| read_name(node, "namespace")).transpose()?;
    let namespace = namespace.or((version == KUBERNETES).then_some(Workload::DEFAULT_NAMESPACE));
    let name = read_name(metadata.required("name")?, "name")?;
    let name = match namespace {
        None | Some(Workload::DEFAULT_NAMESPACE) => name.to_owned(),
        Some(namespace) => format!("{namespace}/{name}"),
    };
    if !names.insert(name.clone()) {
        return Err(metadata.error("name", format!("policy {name} is defined twice")));
    }
    let known = ["networks", "containerSelector", "podSelector", "policyTypes", "ingress", "egress"];
    let spec = fields.required("spec")?.fields("spec", &known)?;
    let mut selector = read_container_selector(&spec)?.unwrap_or_default();
    selector.0.extend(namespace.map(|namespace| Requirement::equals(Key::Namespace, namespace)));
    Ok(Policy {
        name,
        networks: read_names(&spec, "networks")?,
        selector,
        ingress: read_rules(&spec, Direction::Ingress, namespace)?,
        egress: read_rules(&spec, Direction::Egress, namespace)?,
        source: source.to_owned(),
    })
}

/// Reads the rules of one direction. Returns `None` if the policy does not isolate it.
fn read_rules(
    spec: &Fields<'_>,
    direction: Direction,
    namespace: Option<&str>,
) -> Result<Option<Vec<Rule>>, ParseError> {
    let read_type = |node: &Node| match node.text("a policy type")? {
        "Ingress" => Ok(Direction::Ingress),
        "Egress" => Ok(Direction::Egress),
        other => Err(node.error(format!("unknown policy type {other:?}; hint: use Ingress or Egress"))),
    };
    let types = spec.list("policyTypes")?.iter().map(read_type).collect::<Result<Vec<_>, _>>()?;
    let field = direction.to_string();
    let rules = spec.list(&field)?.iter().map(|rule| read_rule(rule, direction, namespace));
    let rules = rules.collect::<Result<Vec<_>, _>>()?;
    let is_isolated = match types.is_empty() {
        true => direction == Direction::Ingress || !rules.is_empty(),
        false => types.contains(&direction),
    };
    if !is_isolated && !rules.is_empty() {
        let message = format!("the {field} rules would have no effect; hint: add {direction:?} to policyTypes");
        return Err(spec.error(&field, message));
    }
    Ok(is_isolated.then_some(rules))
}

#[cfg(test)]
mod tests;
