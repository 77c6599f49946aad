//! Enforces the direction of the imports between the top-level modules of the largest crates.

use std::collections::{BTreeMap, BTreeSet};
use std::iter::Peekable;
use std::vec;

use super::engine::Sources;

/// The engine's top-level modules, from the bottom up. Each may use only those before it.
pub(super) const ENGINE: &[&str] = &[
    // Foundations
    "error",
    "system",
    "findings",
    "schema",
    "registry",
    "records",
    "nftables",
    "port_filter",
    "config",
    "context",
    "interfaces",
    // Steps that managers and operations share
    "request",
    "addresses",
    "persist",
    // Features
    "managers",
    // Operations
    "views",
    "networks",
    "endpoints",
    "docker",
    "integrity",
    "reconcile",
    "cluster",
    "diagnosis",
    // Entry points
    "load",
    "start",
    "api",
];

/// The daemon's topics, from the bottom up.
pub(super) const DAEMON: &[&str] = &[
    "error",
    "config",
    "system",
    "http",
    "cluster",
    "dns_feed",
    "metrics",
    "runtimes",
    "app",
    "diagnosis",
    "routes",
    "startup",
    "fuzzing",
];

/// The stages of `explain`, from the bottom up. Its `lib.rs` describes them.
pub(super) const EXPLAIN: &[&str] = &[
    "request",
    "report",
    "observer",
    "inventory",
    "context",
    "lookup",
    "capture",
    "network_policy",
    "diagnose",
    "path",
    "names",
    "web",
    "device",
    "investigate",
];

/// The command line's modules, from the bottom up.
pub(super) const CLI: &[&str] =
    &["text", "error", "output", "process", "session", "docker", "args", "commands", "main"];

type Tokens<'a> = Peekable<vec::IntoIter<&'a str>>;

/// Returns a message for each use of a module that is not below its user.
pub(super) fn violations(sources: &Sources, order: &[&str]) -> Vec<String> {
    let rank = |module: &str| order.iter().position(|known| *known == module);
    let exports = exports(sources.get("lib").map_or("", String::as_str), order);

    let mut found = BTreeSet::new();
    for (module, code) in sources.iter().filter(|(module, _)| *module != "lib") {
        let own = module.split("::").next().unwrap_or_default();
        let Some(own_rank) = rank(own) else {
            found.insert(format!("`{own}` has no layer; hint: add it to xtask/src/deps/layers.rs and ARCHITECTURE.md"));
            continue;
        };

        for path in paths(code, &["crate", "super"]) {
            let name = first_segment(module, &path);
            let target = exports.get(name).copied().unwrap_or(name);
            if rank(target).is_none_or(|rank| rank > own_rank) {
                found.insert(format!(
                    "{module}: `{own}` must not use `{target}`, which is not below it; hint: move what both need down"
                ));
            }
        }
    }
    found.into_iter().collect()
}

/// Maps each name that `lib.rs` re-exports to the top-level module that defines it.
fn exports<'a>(lib: &'a str, order: &[&str]) -> BTreeMap<&'a str, &'a str> {
    let mut exports = BTreeMap::new();
    for statement in lib.split("pub use ").skip(1) {
        for path in paths(statement.split(';').next().unwrap_or_default(), order) {
            if let [module, .., name] = path[..] {
                exports.insert(name, module);
            }
        }
    }
    exports
}

/// Returns the name in the crate's root that `path` leads through, if it is written in `module`.
fn first_segment<'a>(module: &'a str, path: &[&'a str]) -> &'a str {
    let mut absolute: Vec<&str> = module.split("::").collect();
    for segment in path {
        match *segment {
            "crate" => absolute.clear(),
            "super" => absolute.truncate(absolute.len().saturating_sub(1)),
            name => absolute.push(name),
        }
    }
    absolute.first().copied().unwrap_or("crate")
}

/// Returns the paths in `code` that start with one of `roots`, with groups in braces expanded.
fn paths<'a>(code: &'a str, roots: &[&str]) -> Vec<Vec<&'a str>> {
    let mut tokens = tokenize(code);
    let mut found = Vec::new();
    while let Some(token) = tokens.next() {
        if roots.contains(&token) && tokens.next_if_eq(&"::").is_some() {
            read_tree(&mut tokens, vec![token], &mut found);
        }
    }
    found
}

/// Reads the rest of a path or a group that follows `path`.
fn read_tree<'a>(tokens: &mut Tokens<'a>, mut path: Vec<&'a str>, found: &mut Vec<Vec<&'a str>>) {
    while let Some(segment) = tokens.next_if(|token| *token != "{") {
        path.push(segment);
        if tokens.next_if_eq(&"::").is_none() {
            found.push(path);
            return;
        }
    }

    // Only the opening brace and commas introduce an item, so this skips `as NAME`.
    while let Some(token) = tokens.next().filter(|token| *token != "}") {
        if matches!(token, "{" | ",") && tokens.peek() != Some(&"}") {
            read_tree(tokens, path.clone(), found);
        }
    }
}

/// Splits `code` into words, `::` and single other characters.
fn tokenize(code: &str) -> Tokens<'_> {
    let mut tokens = Vec::new();
    let mut rest = code.trim_start();
    while let Some(first) = rest.chars().next() {
        let word_length = rest.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(rest.len());
        let length = if rest.starts_with("::") { 2 } else { word_length.max(first.len_utf8()) };
        let (token, after) = rest.split_at(length);
        tokens.push(token);
        rest = after.trim_start();
    }
    tokens.into_iter().peekable()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIB: &str = "pub use error::{Error, Kind};\npub use docker::pool::{Pool, PoolRequest};";

    fn check(module: &str, code: &str) -> Vec<String> {
        violations(&Sources::from([("lib".to_owned(), LIB.to_owned()), (module.to_owned(), code.to_owned())]), ENGINE)
    }

    #[test]
    fn upward_use_is_rejected_in_every_spelling() {
        for code in [
            "use crate::docker::pool;",
            "use crate::docker as runtime;",
            "use crate::{Error, docker};",
            "use crate::{\n    registry::{Registry as R, index::{self, Key}},\n    docker::{pool, hold},\n};",
            "use super::super::docker::pool;",
            "use super::{set, super::docker::pool};",
            "fn f() { crate::docker::pool::release::<u8>(); }",
            "pub(crate) use crate::docker::pool::Pool;",
            "use crate::PoolRequest;",
        ] {
            let found = check("managers::dhcp", code);
            assert_eq!(found.len(), 1, "{code}");
            assert!(found[0].starts_with("managers::dhcp: `managers` must not use `docker`"), "{found:?}");
        }
    }

    #[test]
    fn downward_and_own_uses_are_accepted() {
        for code in [
            "use crate::{Error, registry::{Registry, endpoints}};",
            "use crate::managers::set::Managers;",
            "use super::docker;",
            "use super::super::context::Context;",
            "pub(in crate::managers) fn f(docker: u8) { plan::docker::f(crate::system::now(), docker) }",
        ] {
            assert_eq!(check("managers::dhcp", code), Vec::<String>::new(), "{code}");
        }
    }

    #[test]
    fn the_whole_root_cannot_be_imported() {
        assert_eq!(check("registry", "use super::*;").len(), 1);
        assert_eq!(check("registry::index", "use crate::{self as root};").len(), 1);
    }

    #[test]
    fn new_module_needs_a_layer() {
        assert!(check("billing::invoice", "")[0].starts_with("`billing` has no layer"));
    }
}
