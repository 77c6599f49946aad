//! Detects import cycles between the files and between the top-level folders of a crate.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::error::Error;

/// Maps each module path, such as `state::phase`, to the modules that it imports.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// Returns messages that describe the import cycles in a crate's `src` directory.
pub(super) fn cycles(source: &Path) -> Result<Vec<String>, Error> {
    let mut sources = BTreeMap::new();
    read(source, "", &mut sources)?;
    let files = imports(&sources);
    let folder = |module: &str| module.split("::").next().unwrap_or_default().to_owned();
    let mut folders = Imports::new();
    for (module, imported) in &files {
        let others = imported.iter().map(|other| folder(other)).filter(|other| *other != folder(module));
        folders.entry(folder(module)).or_default().extend(others);
    }
    let message = |what: &str, cycle: Vec<String>| {
        (!cycle.is_empty()).then(|| format!("{}: import cycle between {what}: {}", source.display(), cycle.join(", ")))
    };
    Ok([message("files", cycle(files)), message("folders", cycle(folders))].into_iter().flatten().collect())
}

/// Recursively reads the source of each module, excluding tests.
fn read(directory: &Path, prefix: &str, sources: &mut BTreeMap<String, String>) -> Result<(), Error> {
    let failed = || Error::file("read", directory);
    for entry in fs::read_dir(directory).map_err(failed())? {
        let path = entry.map_err(failed())?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let module = if prefix.is_empty() { name.clone() } else { format!("{prefix}::{name}") };
        if path.is_dir() {
            read(&path, &module, sources)?;
        } else if !name.starts_with("test") {
            let text = fs::read_to_string(&path).map_err(Error::file("read", &path))?;
            let text = text.split("#[cfg(test)]").next().unwrap_or_default().to_owned();
            sources.insert(if name == "mod" { prefix.to_owned() } else { module }, text);
        }
    }
    Ok(())
}

fn imports(sources: &BTreeMap<String, String>) -> Imports {
    // Resolve the crate root's re-exports to the modules that define them.
    let root = sources.get("lib").map(|text| paths(text, "pub use ")).unwrap_or_default();
    let reexports: BTreeMap<&str, &str> =
        root.iter().filter_map(|path| path.rsplit_once("::")).map(|(m, n)| (n, m)).collect();
    let module_of = |path: &str| {
        let mut path = reexports.get(path.split("::").next()?).copied().unwrap_or(path);
        loop {
            match path.rsplit_once("::") {
                _ if sources.contains_key(path) => return Some(path.to_owned()),
                Some((outer, _)) => path = outer,
                None => return None,
            }
        }
    };
    let of = |(module, text): (&String, &String)| {
        let imported =
            paths(text, "crate::").into_iter().filter_map(|path| module_of(&path)).filter(|other| other != module);
        (module.clone(), imported.collect())
    };
    sources.iter().filter(|(module, _)| *module != "lib").map(of).collect()
}

/// Returns every path that follows `start` in the source, expanding braces and ignoring comments.
fn paths(text: &str, start: &str) -> Vec<String> {
    let code: Vec<&str> = text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
    let code = code.join("\n");
    let mut found = Vec::new();
    for (at, _) in code.match_indices(start) {
        parse_use_tree(String::new(), &mut code[at + start.len()..].chars(), &mut found);
    }
    found
}

/// Parses a use tree into `found` and returns the character that ended it.
fn parse_use_tree(mut path: String, rest: &mut std::str::Chars<'_>, found: &mut Vec<String>) -> Option<char> {
    let before = path.len();
    loop {
        match rest.next() {
            Some(c) if c.is_alphanumeric() || c == '_' || c == ':' => path.push(c),
            Some('{') => loop {
                if parse_use_tree(path.clone(), rest, found) != Some(',') {
                    return rest.next();
                }
            },
            Some(c) if c.is_whitespace() && path.len() == before => {}
            Some(c) if c.is_whitespace() => {
                // Skip `as NAME` or trailing whitespace.
                let end = rest.find(|c| matches!(c, ',' | '}' | ';'));
                found.push(path);
                return end;
            }
            end => {
                found.push(path);
                return end;
            }
        }
    }
}

/// Returns the modules that are part of a cycle or on a path between two cycles.
fn cycle(mut imports: Imports) -> Vec<String> {
    loop {
        let imported: BTreeSet<String> = imports.values().flatten().cloned().collect();
        let acyclic = |(module, below): (&String, &BTreeSet<String>)| {
            let has_imports = below.iter().any(|other| imports.contains_key(other));
            (!has_imports || !imported.contains(module)).then(|| module.clone())
        };
        let removable: Vec<String> = imports.iter().filter_map(acyclic).collect();
        if removable.is_empty() {
            return imports.into_keys().collect();
        }
        removable.iter().for_each(|module| drop(imports.remove(module)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycle_of(files: &[(&str, &str)]) -> Vec<String> {
        cycle(imports(&files.iter().map(|(module, text)| ((*module).to_owned(), (*text).to_owned())).collect()))
    }

    #[test]
    fn import_cycles_are_detected() {
        let root = ("lib", "mod a; pub use a::{Engine, EngineConfig};");
        let down = ("a", "use crate::b::{Lock,\n    c::State};\n// use crate::d::X;");
        assert!(
            cycle_of(&[root, down, ("b", ""), ("b::c", "use std::fs;"), ("d", "use crate::{Engine, b};")]).is_empty()
        );
        assert_eq!(cycle_of(&[root, down, ("b", "fn f() { crate::Engine::new() }"), ("d", "")]), ["a", "b"]);
        assert_eq!(
            cycle_of(&[root, down, ("b", ""), ("b::c", "use crate::{EngineConfig as Config, b};")]),
            ["a", "b::c"]
        );
    }
}
