//! Enforces the structure of the engine that ARCHITECTURE.md describes.
//!
//! The checks read source text and rely on rustfmt's layout.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::layers;
use crate::error::Error;

/// Words that are restricted, each with the modules that may contain it.
const RESTRICTED: [(&str, &[&str]); 4] = [
    ("Engine", &["lib", "api", "start"]),
    ("is_shared", &["records", "cluster::records", "start"]),
    ("LocalRecords", &["records", "start"]),
    ("ClusterRecords", &["cluster", "start"]),
];

/// The source of each module by its path (`registry::phase`), without tests and comments.
pub(super) type Sources = BTreeMap<String, String>;

/// Returns a message for each rule that the code in `directory` violates.
pub(super) fn check(directory: &Path) -> Result<Vec<String>, Error> {
    let mut sources = Sources::new();
    read(directory, "", &mut sources)?;
    Ok(violations(&sources).into_iter().map(|violation| format!("engine: {violation}")).collect())
}

/// Returns a message for each import in `directory` that points up in `order`.
pub(super) fn check_layers(directory: &Path, order: &[&str]) -> Result<Vec<String>, Error> {
    let mut sources = Sources::new();
    read(directory, "", &mut sources)?;
    let found = layers::violations(&sources, order);
    Ok(found.into_iter().map(|violation| format!("{}: {violation}", directory.display())).collect())
}

fn read(directory: &Path, parent: &str, sources: &mut Sources) -> Result<(), Error> {
    let failed = || Error::file("read", directory);
    for entry in fs::read_dir(directory).map_err(failed())? {
        let path = entry.map_err(failed())?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let module = if parent.is_empty() { name.clone() } else { format!("{parent}::{name}") };
        if path.is_dir() {
            read(&path, &module, sources)?;
        } else if name != "tests" && !module.starts_with("test") {
            let text = fs::read_to_string(&path).map_err(Error::file("read", &path))?;
            let lines = text.lines().take_while(|line| !line.ends_with("mod tests {"));
            let code: Vec<&str> = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
            sources.insert(if name == "mod" { parent.to_owned() } else { module }, code.join("\n"));
        }
    }
    Ok(())
}

fn violations(sources: &Sources) -> Vec<String> {
    let mut found = layers::violations(sources, layers::ENGINE);
    for (module, code) in sources {
        for (word, allowed) in RESTRICTED {
            let is_allowed = allowed.iter().any(|outer| format!("{module}::").starts_with(&format!("{outer}::")));
            if !is_allowed && words(code).any(|other| other == word) {
                found.push(format!("{module}: `{word}` may appear only in {}", allowed.join(", ")));
            }
        }
        found.extend(type_violations(code).into_iter().map(|violation| format!("{module}: {violation}")));
    }
    found
}

fn words(code: &str) -> impl Iterator<Item = &str> {
    code.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// Checks the top-level types and `impl` blocks of one file.
fn type_violations(code: &str) -> Vec<String> {
    let mut found = Vec::new();
    let lines: Vec<&str> = code.lines().collect();
    for (index, header) in lines.iter().enumerate().filter(|(_, line)| !line.starts_with(' ')) {
        let mut body = lines[index + 1..].iter().take_while(|line| line.is_empty() || line.starts_with(' '));
        if let Some(name) = words(header).skip_while(|word| !["struct", "enum"].contains(word)).nth(1) {
            if name.ends_with("Manager") && body.any(|line| line.starts_with("    pub")) {
                found.push(format!("the fields of `{name}` must be private"));
            }
        } else if let Some(rest) = header.strip_prefix("impl") {
            let rest = rest.split_once("> ").filter(|_| rest.starts_with('<')).map_or(rest, |(_, rest)| rest);
            let trait_target = rest.split_once(" for ").map(|(_, target)| target);
            if words(trait_target.unwrap_or(rest)).any(|word| word == "Context") {
                found.push("`Context` must not have methods or extension traits".into());
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(files: &[(&str, &str)]) -> Vec<String> {
        violations(&files.iter().map(|(module, code)| ((*module).to_owned(), (*code).to_owned())).collect())
    }

    #[test]
    fn layers_are_enforced() {
        assert_eq!(check(&[("registry", "use crate::cluster::sync;")]).len(), 1);
    }

    #[test]
    fn each_type_rule_is_enforced() {
        for code in [
            "impl Extension for Context {\n}",
            "struct DnsManager {\n    pub(crate) names: u8,\n}",
            "fn f(engine: &Engine) {}",
            "fn f(cluster: &ClusterRecords) {}",
        ] {
            assert_eq!(check(&[("networks", code)]).len(), 1, "{code}");
        }
    }
}
