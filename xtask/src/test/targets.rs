//! Finds the cargo targets that may contain a test, so that a filtered run does not compile the others.

use std::path::Path;
use std::{fs, io};

use crate::cargo::{self, Target};
use crate::error::Error;

/// Returns the cargo arguments that select every target in which a test's name may contain one of `filters`.
pub(super) fn matching(filters: &[String]) -> Result<Vec<String>, Error> {
    let mut arguments = Vec::new();
    for target in cargo::metadata()?.packages.iter().flat_map(|package| &package.targets).filter(|it| it.test) {
        let (Some(argument), Some(directory)) = (argument(target), target.src_path.parent()) else { continue };
        let source = read_sources(directory).map_err(Error::file("read", directory))?;
        if filters.iter().any(|filter| may_define(&source, filter)) && !arguments.contains(&argument) {
            arguments.push(argument);
        }
    }
    Ok(arguments)
}

/// Returns the argument that selects a target's tests. Selecting one library would change the features of its
/// dependencies and rebuild them, so `--lib` selects all of them.
fn argument(target: &Target) -> Option<String> {
    match target.kind.first()?.as_str() {
        "lib" => Some("--lib".to_owned()),
        kind @ ("bin" | "test") => Some(format!("--{kind}={}", target.name)),
        _ => None,
    }
}

/// Returns whether `source` declares the modules that `filter` names, and mentions the rest of it.
fn may_define(source: &str, filter: &str) -> bool {
    let (modules, rest) = filter.rsplit_once("::").unwrap_or(("", filter));
    let declared = || source.split("mod ").skip(1).filter_map(|text| text.split([';', ' ']).next());
    source.contains(rest) && modules.split("::").all(|end| end.is_empty() || declared().any(|name| name.ends_with(end)))
}

/// Concatenates the Rust files below `directory`.
fn read_sources(directory: &Path) -> io::Result<String> {
    let mut text = String::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            text += &read_sources(&path)?;
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            text += &fs::read_to_string(path)?;
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::may_define;

    #[test]
    fn filter_must_name_declared_modules() {
        let source = "mod vm;\npub(crate) mod ipvlan {\n    fn l3_addressing() { dhcp::lease() }\n}";
        for filter in ["vm::", "vm::ipvlan::l3_", "vlan::l3", "::l3_addr", "addressing"] {
            assert!(may_define(source, filter), "{filter}");
        }
        for filter in ["dhcp::", "vm::macvlan::", "vm::l2_", "trunk"] {
            assert!(!may_define(source, filter), "{filter}");
        }
    }
}
