//! Collects the licenses of the third-party code in the shipped binaries and the web page.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use serde::Deserialize;

use crate::architecture::Architecture;
use crate::error::Error;
use crate::{cargo, dist, process};

/// The name of the file in every artifact.
pub(crate) const FILE: &str = "THIRD-PARTY-NOTICES.txt";

const INTRODUCTION: &str = "Trunkline's binaries contain the following software. They are statically linked with the \
GNU C Library.\nTo use another version of it, build Trunkline from its source with `cargo xtask dist`. The Rust \
standard\nlibrary is copyright The Rust Project Developers, and is used under the Apache License 2.0.\n";

const GLIBC: [&str; 2] = ["/usr/share/doc/libc6/copyright", "/usr/share/common-licenses/LGPL-2.1"];

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    version: String,
    license: Option<String>,
    authors: Vec<String>,
    manifest_path: PathBuf,
    /// The registry, or `None` for the workspace's own crates.
    source: Option<String>,
}

/// Returns the notices. Each license text appears once, after the crates that use it.
pub(crate) fn collect(page: &Path) -> Result<String, Error> {
    let read = |path: &Path| fs::read_to_string(path).map_err(Error::file("read", path));
    let mut users: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for package in linked_crates()? {
        let license = package.license.as_deref().unwrap_or_default();
        let texts = license_files(&package)?.iter().map(|file| read(file)).collect::<Result<Vec<_>, _>>()?;
        // A few crates are published without their license file.
        let attribution = || vec![format!("By {}. Licensed under {license}.", package.authors.join(", "))];
        for text in if texts.is_empty() { attribution() } else { texts } {
            users.entry(text).or_default().push(format!("{} {} ({license})", package.name, package.version));
        }
    }
    for file in GLIBC {
        users.insert(read(file.as_ref())?, vec!["The GNU C Library".to_owned()]);
    }
    users.insert(read(&page.join("licenses.txt"))?, vec!["The libraries of the web page".to_owned()]);
    let thick = "=".repeat(80);
    let thin = "-".repeat(80);
    let sections =
        users.iter().map(|(text, users)| format!("\n{thick}\n{}\n{thin}\n{}\n", users.join("\n"), text.trim()));
    Ok([INTRODUCTION.to_owned()].into_iter().chain(sections).collect())
}

/// Returns the third-party crates that the shipped binaries depend on.
fn linked_crates() -> Result<Vec<Package>, Error> {
    let targets = |flag: &str| Architecture::ALL.map(|it| format!("--{flag}={}", it.triple()));
    let mut tree = cargo::command();
    tree.args(["tree", "--locked", "--edges=normal,no-proc-macro", "--prefix=none"]).args(targets("target"));
    let tree = process::output(tree.args(dist::PACKAGES))?;
    let linked: BTreeSet<Vec<&str>> = tree.lines().map(|line| line.split(' ').take(2).collect()).collect();
    let mut metadata = cargo::command();
    metadata.args(["metadata", "--locked", "--format-version=1"]).args(targets("filter-platform"));
    let metadata: Metadata = serde_json::from_str(&process::output(&mut metadata)?)
        .map_err(|error| Error::UnexpectedOutput { program: "cargo metadata", reason: error.to_string() })?;
    let is_linked = |it: &Package| linked.contains([it.name.as_str(), &format!("v{}", it.version)].as_slice());
    Ok(metadata.packages.into_iter().filter(|it| it.source.is_some() && is_linked(it)).collect())
}

fn license_files(package: &Package) -> Result<Vec<PathBuf>, Error> {
    let is_license = |path: &PathBuf| {
        let name = path.file_name().unwrap_or_default().to_string_lossy().to_uppercase();
        path.is_file() && ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"].iter().any(|it| name.starts_with(it))
    };
    Ok(crate::deb::files(&package.manifest_path.with_file_name(""))?.into_iter().filter(is_license).collect())
}
