//! Imports between the files of a crate. Where none leads in a circle, neither between files nor between folders, each
//! can be read with what stands below it alone.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use crate::error::Error;

/// Which modules each module imports, all by their paths (`state::phase`).
type Imports = BTreeMap<String, BTreeSet<String>>;

/// The circles below a crate's `src`, each as a sentence.
pub(super) fn circles(source: &Path) -> Result<Vec<String>, Error> {
    let mut texts = BTreeMap::new();
    read(source, "", &mut texts)?;
    let files = imports(&texts);
    let folder = |module: &str| module.split("::").next().unwrap_or_default().to_owned();
    let mut folders = Imports::new();
    for (module, imported) in &files {
        let others = imported.iter().map(|other| folder(other)).filter(|other| *other != folder(module));
        folders.entry(folder(module)).or_default().extend(others);
    }
    let sentence = |what: &str, circle: Vec<String>| {
        (!circle.is_empty())
            .then(|| format!("{}: import cycle between {what}: {}", source.display(), circle.join(", ")))
    };
    Ok([sentence("files", circle(files)), sentence("folders", circle(folders))].into_iter().flatten().collect())
}

/// The text of each module, without its tests.
fn read(directory: &Path, prefix: &str, texts: &mut BTreeMap<String, String>) -> Result<(), Error> {
    let failed = || Error::file("read", directory);
    for entry in fs::read_dir(directory).map_err(failed())? {
        let path = entry.map_err(failed())?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        let module = if prefix.is_empty() { name.clone() } else { format!("{prefix}::{name}") };
        if path.is_dir() {
            read(&path, &module, texts)?;
        } else if !name.starts_with("test") {
            let text = fs::read_to_string(&path).map_err(Error::file("read", &path))?;
            let text = text.split("#[cfg(test)]").next().unwrap_or_default().to_owned();
            texts.insert(if name == "mod" { prefix.to_owned() } else { module }, text);
        }
    }
    Ok(())
}

fn imports(texts: &BTreeMap<String, String>) -> Imports {
    // What the crate's root gives out again stands for where it comes from.
    let root = texts.get("lib").map(|text| paths(text, "pub use ")).unwrap_or_default();
    let given_out: BTreeMap<&str, &str> =
        root.iter().filter_map(|path| path.rsplit_once("::")).map(|(m, n)| (n, m)).collect();
    let module_of = |path: &str| {
        let mut path = given_out.get(path.split("::").next()?).copied().unwrap_or(path);
        loop {
            match path.rsplit_once("::") {
                _ if texts.contains_key(path) => return Some(path.to_owned()),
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
    texts.iter().filter(|(module, _)| *module != "lib").map(of).collect()
}

/// All paths that follow `start` in a text, those in braces one by one; comments do not count.
fn paths(text: &str, start: &str) -> Vec<String> {
    let code: Vec<&str> = text.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
    let code = code.join("\n");
    let mut found = Vec::new();
    for (at, _) in code.match_indices(start) {
        tree(String::new(), &mut code[at + start.len()..].chars(), &mut found);
    }
    found
}

/// Reads one path, or as many as its braces hold. The character after it, if it was needed to see the end.
fn tree(mut path: String, rest: &mut std::str::Chars<'_>, found: &mut Vec<String>) -> Option<char> {
    let before = path.len();
    loop {
        match rest.next() {
            Some(c) if c.is_alphanumeric() || c == '_' || c == ':' => path.push(c),
            Some('{') => loop {
                if tree(path.clone(), rest, found) != Some(',') {
                    return rest.next();
                }
            },
            Some(c) if c.is_whitespace() && path.len() == before => {}
            Some(c) if c.is_whitespace() => {
                // `as NAME`, or room after a comma.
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

/// The modules that are on a circle, or between two.
fn circle(mut imports: Imports) -> Vec<String> {
    loop {
        let imported: BTreeSet<String> = imports.values().flatten().cloned().collect();
        let on_none = |(module, below): (&String, &BTreeSet<String>)| {
            let leads_on = below.iter().any(|other| imports.contains_key(other));
            (!leads_on || !imported.contains(module)).then(|| module.clone())
        };
        let over: Vec<String> = imports.iter().filter_map(on_none).collect();
        if over.is_empty() {
            return imports.into_keys().collect();
        }
        over.iter().for_each(|module| drop(imports.remove(module)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn circle_of(files: &[(&str, &str)]) -> Vec<String> {
        circle(imports(&files.iter().map(|(module, text)| ((*module).to_owned(), (*text).to_owned())).collect()))
    }

    #[test]
    fn imports_in_a_circle_are_found() {
        let root = ("lib", "mod a; pub use a::{Engine, EngineConfig};");
        let down = ("a", "use crate::b::{Lock,\n    c::State};\n// use crate::d::X;");
        assert!(
            circle_of(&[root, down, ("b", ""), ("b::c", "use std::fs;"), ("d", "use crate::{Engine, b};")]).is_empty()
        );
        assert_eq!(circle_of(&[root, down, ("b", "fn f() { crate::Engine::new() }"), ("d", "")]), ["a", "b"]);
        assert_eq!(
            circle_of(&[root, down, ("b", ""), ("b::c", "use crate::{EngineConfig as Config, b};")]),
            ["a", "b::c"]
        );
    }
}
