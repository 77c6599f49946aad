//! `cargo xtask deps`: enforces the crate layering and the limits on `unsafe` that ARCHITECTURE.md describes.

use std::fs;
use std::path::Path;

use crate::cargo::{self, Dependency, Metadata, Package, Target};
use crate::error::Error;

mod engine;
mod layers;
#[cfg(test)]
mod tests;

/// A crate's architectural layer, which determines the workspace crates that it may depend on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Layer {
    /// Pure logic without I/O.
    Core,
    /// Access to the kernel, the network and the stores.
    Platform,
    /// Observation and probes for `trunkline explain`, `check` and `setup`, which combine other platform crates.
    Probe,
    Engine,
    /// Membership, certificates and the managed etcd.
    Cluster,
    /// The API types and client.
    Api,
    /// The Docker and CNI protocol handlers that run inside the daemon.
    Protocol,
    /// The daemon and the other servers that the CLI starts.
    Frontend,
    /// The netavark plugin, which is executed for each call.
    Plugin,
    /// The CNI shim, which forwards calls to the daemon and uses no workspace crates.
    Shim,
    /// The `trunkline` binary.
    Binary,
    /// Test networks.
    Testkit,
    /// Benchmarks, demos, fuzz targets and system tests.
    Bench,
    Xtask,
}

use Layer::{
    Api, Bench, Binary, Cluster, Core, Engine, Frontend, Platform, Plugin, Probe, Protocol, Shim, Testkit, Xtask,
};

impl Layer {
    /// Returns the layer for a directory relative to the workspace root, or `None` if it has none.
    fn of(directory: &str) -> Option<Layer> {
        Some(match directory.split_once('/').unwrap_or((directory, "")) {
            ("core", _) => Core,
            ("platform", "probe") => Probe,
            ("platform", _) => Platform,
            ("engine", _) => Engine,
            ("cluster", _) => Cluster,
            ("frontends", "api") => Api,
            ("frontends", "docker" | "cni") => Protocol,
            ("frontends", "netavark") => Plugin,
            ("frontends", "cni-shim") => Shim,
            ("frontends", "cli") => Binary,
            ("frontends", _) => Frontend,
            ("dev", "testkit") => Testkit,
            ("dev", _) => Bench,
            ("xtask", _) => Xtask,
            _ => return None,
        })
    }

    fn may_use(self, other: Layer) -> bool {
        let allowed: &[Layer] = match self {
            Core | Api => &[Core],
            Platform => &[Core],
            Engine | Probe => &[Core, Platform],
            Cluster => &[Core, Platform, Engine],
            Testkit => &[Core, Platform],
            Protocol => &[Core, Engine],
            Frontend => &[Core, Platform, Probe, Engine, Cluster, Api, Protocol],
            // Every dependency adds to the startup time of each plugin call.
            Plugin => &[Core, Api],
            Binary => &[Core, Platform, Probe, Engine, Api, Frontend],
            Bench => &[Core, Platform, Probe, Engine, Cluster, Api, Frontend, Plugin, Protocol, Shim, Testkit],
            Shim | Xtask => &[],
        };
        allowed.contains(&other)
    }

    /// Returns whether this layer's tests may depend on `other`. Most may also use the test networks.
    fn tests_may_use(self, other: Layer) -> bool {
        // The CNI shim duplicates some API constants, and its tests compare them with the originals.
        let compares_constants = self == Shim && other == Api;
        compares_constants || self.may_use(other) || (other == Testkit && !matches!(self, Core | Xtask))
    }
}

/// The external crates that core crates may use: data types, derives, codecs and cryptography.
const CORE_EXTERNAL: [&str; 17] = [
    "etherparse",
    "rmp",
    "strsim",
    "saphyr-parser",
    "serde",
    "schemars",
    "thiserror",
    "ipnet",
    "jiff",
    "base64",
    "weezl",
    "crc32fast",
    "aes-gcm",
    "hmac",
    "sha2",
    "dhcproto",
    "hickory-proto",
];

/// Additional external crates that the tests of core crates may use.
const CORE_TEST_EXTERNAL: [&str; 5] = ["fastrand", "insta", "proptest", "regex", "serde_json"];

/// The external crates that plugins and the API crate may use. Async runtimes are excluded on purpose.
const PLUGIN_EXTERNAL: [&str; 7] =
    ["serde", "serde_json", "thiserror", "ipnet", "signal-hook", "percent-encoding", "ureq-proto"];

/// The external crates that the CNI shim may use.
const SHIM_EXTERNAL: [&str; 5] = ["httparse", "rustix", "serde", "serde_json", "thiserror"];

/// The test-only crates allowed outside core. Tests may also use any normal dependency of the workspace.
const TEST_EXTERNAL: [&str; 6] = ["fastrand", "proptest", "pulldown-cmark", "regex", "shlex", "tempfile"];

/// The targets that may contain `unsafe`, for system calls or for libFuzzer's entry points.
const UNSAFE: &[(&str, &[&str])] = &[
    ("platform/probe", &["lib"]),
    ("platform/kernel", &["lib"]),
    ("dev/testkit", &["lib", "bin"]),
    ("frontends/cli", &["lib", "bin"]),
    ("dev/fuzz", &["bin"]),
];

/// Checks the workspace's layering, its use of `unsafe`, and the structure of the engine.
pub(crate) fn run() -> Result<(), Error> {
    let metadata = cargo::metadata()?;
    let mut violations = layer_violations(&metadata);
    violations.extend(unsafe_code(&metadata, |path| fs::read_to_string(path).map_err(Error::file("read", path)))?);
    violations.extend(engine::check(&metadata.workspace_root.join("engine/src"))?);
    for (directory, order) in [
        ("core/explain/src", layers::EXPLAIN),
        ("frontends/daemon/src", layers::DAEMON),
        ("frontends/cli/src", layers::CLI),
    ] {
        violations.extend(engine::check_layers(&metadata.workspace_root.join(directory), order)?);
    }
    if !violations.is_empty() {
        return Err(Error::Rules { violations });
    }
    eprintln!("deps: {} crates, no violations of the layering or the engine's structure", metadata.packages.len());
    Ok(())
}

/// Returns the package's directory relative to the workspace root, such as "core/model".
fn directory<'a>(metadata: &Metadata, package: &'a Package) -> &'a str {
    let directory = package.manifest_path.parent().unwrap_or(&package.manifest_path);
    directory.strip_prefix(&metadata.workspace_root).ok().and_then(Path::to_str).unwrap_or_default()
}

/// Returns every forbidden dependency, formatted as "crate → crate: rule".
fn layer_violations(metadata: &Metadata) -> Vec<String> {
    let mut violations = Vec::new();
    let ordinary: Vec<&str> = metadata
        .packages
        .iter()
        .flat_map(|p| &p.dependencies)
        .filter(|d| d.path.is_none() && d.kind.is_none())
        .map(|d| d.name.as_str())
        .collect();
    for package in &metadata.packages {
        let directory = directory(metadata, package);
        let Some(layer) = Layer::of(directory) else {
            violations
                .push(format!("{}: {directory} has no layer; hint: add it to xtask/src/deps/mod.rs", package.name));
            continue;
        };
        for dependency in &package.dependencies {
            let broken = match dependency.path {
                Some(_) => check_internal(metadata, package, layer, dependency),
                None => check_external(layer, dependency, &ordinary),
            };
            if let Some(rule) = broken {
                violations.push(format!("{} → {}: {rule}", package.name, dependency.name));
            }
        }
    }
    violations
}

/// Returns the rule that a dependency on a workspace crate violates, if any.
fn check_internal(metadata: &Metadata, package: &Package, layer: Layer, dependency: &Dependency) -> Option<String> {
    let Some(target) = metadata.packages.iter().find(|p| p.name == dependency.name) else {
        return Some("path dependency is outside the workspace".to_owned());
    };
    let other = Layer::of(directory(metadata, target))?;
    let test = dependency.kind.as_deref() == Some("dev");
    // A crate may depend on itself to enable features for its tests.
    if test && target.manifest_path == package.manifest_path {
        return None;
    }
    let allowed = if test { layer.tests_may_use(other) } else { layer.may_use(other) };
    (!allowed).then(|| {
        let tests = if test { "tests in " } else { "" };
        format!("{tests}{layer:?} must not depend on {other:?}").to_lowercase()
    })
}

/// Returns the rule that a dependency on an external crate violates, if any.
fn check_external(layer: Layer, dependency: &Dependency, ordinary: &[&str]) -> Option<String> {
    let name = dependency.name.as_str();
    let test = dependency.kind.as_deref() == Some("dev");
    match (layer, test) {
        (Core, true) if CORE_EXTERNAL.contains(&name) || CORE_TEST_EXTERNAL.contains(&name) => None,
        (Core, true) => Some(format!("core dev-dependencies are limited to {}", CORE_TEST_EXTERNAL.join(", "))),
        (Core, false) if CORE_EXTERNAL.contains(&name) => None,
        (Core, false) => {
            Some(format!("external dependencies of core crates are limited to {}", CORE_EXTERNAL.join(", ")))
        }
        // Behind the `schema` feature, which only the daemon enables.
        (Api, false) if name == "schemars" => None,
        (Plugin | Api, false) if !PLUGIN_EXTERNAL.contains(&name) => Some(format!(
            "external dependencies of per-container plugins are limited to {}",
            PLUGIN_EXTERNAL.join(", ")
        )),
        (Shim, false) if !SHIM_EXTERNAL.contains(&name) => {
            Some(format!("external dependencies of the CNI shim are limited to {}", SHIM_EXTERNAL.join(", ")))
        }
        (_, true) if TEST_EXTERNAL.contains(&name) || ordinary.contains(&name) => None,
        (_, true) => Some(format!("test-only dependencies are limited to {}", TEST_EXTERNAL.join(", "))),
        (_, false) => None,
    }
}

/// Reports every crate root that lacks `#![forbid(unsafe_code)]` and is not listed in [`UNSAFE`].
fn unsafe_code(metadata: &Metadata, read: impl Fn(&Path) -> Result<String, Error>) -> Result<Vec<String>, Error> {
    let is_root =
        |target: &&Target| target.kind.iter().any(|kind| matches!(kind.as_str(), "lib" | "bin" | "proc-macro"));
    let mut violations = Vec::new();
    for package in &metadata.packages {
        let allowed = UNSAFE.iter().find(|(path, _)| *path == directory(metadata, package)).map(|(_, kinds)| *kinds);
        let must_forbid =
            |target: &&Target| !target.kind.iter().any(|kind| allowed.unwrap_or_default().contains(&kind.as_str()));
        for target in package.targets.iter().filter(is_root).filter(must_forbid) {
            if !read(&target.src_path)?.lines().any(|line| line.trim() == "#![forbid(unsafe_code)]") {
                violations.push(format!("{}: target {} is missing #![forbid(unsafe_code)]", package.name, target.name));
            }
        }
    }
    Ok(violations)
}
