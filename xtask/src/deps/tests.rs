use std::path::PathBuf;

use super::*;

fn package(directory: &str, dependencies: &[(&str, Option<&str>)]) -> Package {
    let dependencies = dependencies
        .iter()
        .map(|(name, kind)| Dependency {
            name: (*name).to_owned(),
            kind: kind.map(str::to_owned),
            path: (name.contains('/') || Layer::of(name).is_some()).then(|| PathBuf::from("/p").join(name)),
        })
        .collect();
    let target = Target {
        name: directory.replace('/', "_"),
        kind: vec!["lib".to_owned()],
        test: true,
        src_path: PathBuf::from("/p").join(directory).join("src/lib.rs"),
    };
    Package {
        name: directory.to_owned(),
        manifest_path: PathBuf::from("/p").join(directory).join("Cargo.toml"),
        dependencies,
        targets: vec![target],
    }
}

fn workspace(packages: Vec<Package>) -> Metadata {
    Metadata { packages, target_directory: "/p/target".into(), workspace_root: "/p".into() }
}

/// Returns the violations caused by adding a package to a workspace with one crate per layer.
fn check(directory: &str, dependencies: &[(&str, Option<&str>)]) -> Vec<String> {
    let mut packages = vec![package(directory, dependencies)];
    for other in [
        "core/model",
        "platform/kernel",
        "engine",
        "frontends/api",
        "frontends/docker",
        "frontends/cni-shim",
        "frontends/daemon",
        "frontends/cli",
        "dev/testkit",
        "dev/bench",
        "xtask",
    ] {
        if other != directory {
            packages.push(package(other, &[]));
        }
    }
    packages.push(package("platform/store", &[("rustix", None)]));
    layer_violations(&workspace(packages))
}

#[test]
fn dependencies_on_lower_layers_are_allowed() {
    assert!(
        check("core/ipam", &[("core/model", None), ("serde", None), ("ipnet", None), ("proptest", Some("dev"))])
            .is_empty()
    );
    assert!(check("platform/kernel", &[("core/model", None), ("libc", None), ("dev/testkit", Some("dev"))]).is_empty());
    assert!(check("engine", &[("core/model", None), ("platform/kernel", None), ("tempfile", Some("dev"))]).is_empty());
    assert!(
        check("frontends/daemon", &[("engine", None), ("frontends/api", None), ("dev/testkit", Some("dev"))])
            .is_empty()
    );
    assert!(check("frontends/docker", &[("engine", None), ("core/model", None)]).is_empty());
    assert!(check("frontends/daemon", &[("frontends/docker", None)]).is_empty());
    assert!(!check("frontends/docker", &[("frontends/daemon", None)]).is_empty());
    assert!(check("frontends/cni", &[("engine", None), ("core/model", None)]).is_empty());
    assert!(
        check("frontends/cni-shim", &[("rustix", None), ("frontends/api", Some("dev")), ("dev/testkit", Some("dev"))])
            .is_empty()
    );
    assert!(
        check("frontends/cli", &[("frontends/daemon", None), ("frontends/api", None), ("dev/testkit", Some("dev"))])
            .is_empty()
    );
    assert!(check("dev/testkit", &[("platform/kernel", None), ("core/model", None)]).is_empty());
    assert!(check("dev/bench", &[("frontends/api", None), ("dev/testkit", None), ("rustix", Some("dev"))]).is_empty());
}

#[test]
fn upward_and_sibling_dependencies_are_rejected() {
    for (from, to) in [
        ("core/ipam", "platform/kernel"),
        ("core/ipam", "dev/testkit"),
        ("platform/kernel", "platform/store"),
        ("platform/kernel", "engine"),
        ("platform/kernel", "dev/testkit"),
        ("frontends/cli", "dev/testkit"),
        ("engine", "frontends/api"),
        ("engine", "dev/testkit"),
        ("frontends/api", "engine"),
        ("frontends/daemon", "frontends/cli"),
        ("frontends/daemon", "dev/testkit"),
        ("frontends/netavark", "engine"),
        ("frontends/netavark", "frontends/daemon"),
        ("frontends/cni-shim", "frontends/api"),
        ("frontends/cni-shim", "core/model"),
        ("dev/testkit", "engine"),
        ("frontends/cli", "dev/bench"),
        ("frontends/cli", "xtask"),
        ("dev/bench", "xtask"),
        ("xtask", "core/model"),
    ] {
        let violations = check(from, &[(to, None)]);
        assert_eq!(violations.len(), 1, "{from} → {to}");
        assert!(violations[0].starts_with(&format!("{from} → {to}: ")), "{violations:?}");
    }
    assert_eq!(check("engine", &[("frontends/api", None)]), ["engine → frontends/api: engine must not depend on api"]);
}

#[test]
fn layer_rules_apply_to_dev_and_build_dependencies() {
    assert_eq!(check("core/ipam", &[("dev/testkit", Some("dev"))]).len(), 1);
    assert_eq!(
        check("engine", &[("frontends/daemon", Some("dev"))]),
        ["engine → frontends/daemon: tests in engine must not depend on frontend"]
    );
    assert_eq!(
        check("core/ipam", &[("tempfile", Some("dev"))]),
        ["core/ipam → tempfile: core dev-dependencies are limited to fastrand, insta, proptest, regex, serde_json"]
    );
    assert_eq!(check("engine", &[("mockall", Some("dev"))]).len(), 1);
    assert_eq!(check("core/ipam", &[("core/model", Some("build")), ("cc", Some("build"))]).len(), 1);
}

#[test]
fn core_dependencies_are_limited_to_allowlist() {
    let violations = check("core/ipam", &[("serde_json", None), ("tokio", None)]);
    assert!(violations[1].starts_with("core/ipam → tokio: external dependencies of core crates"), "{violations:?}");
    assert_eq!(violations.len(), 2);
}

#[test]
fn plugin_dependencies_are_limited_to_allowlist() {
    assert_eq!(check("frontends/cni-shim", &[("serde_json", None), ("ipnet", None)]).len(), 1);
    assert!(
        check("frontends/netavark", &[("frontends/api", None), ("core/model", None), ("serde_json", None)]).is_empty()
    );
    assert!(check("frontends/netavark", &[("dev/testkit", Some("dev")), ("tempfile", Some("dev"))]).is_empty());
    for (directory, name) in [("frontends/netavark", "tokio"), ("frontends/api", "tokio"), ("frontends/api", "hyper")] {
        let violations = check(directory, &[(name, None)]);
        assert_eq!(violations.len(), 1, "{directory}");
        assert!(violations[0].contains("per-container plugins"), "{violations:?}");
    }
}

#[test]
fn unknown_layer_and_external_path_are_reported() {
    assert_eq!(check("extra", &[]), ["extra: extra has no layer; hint: add it to xtask/src/deps/mod.rs"]);
    assert_eq!(
        check("engine", &[("../elsewhere", None)]),
        ["engine → ../elsewhere: path dependency is outside the workspace"]
    );
}

#[test]
fn unsafe_code_is_forbidden_outside_allowlist() {
    let metadata = workspace(vec![package("platform/kernel", &[]), package("engine", &[]), package("core/model", &[])]);
    let sources = |path: &Path| {
        Ok(if path.starts_with("/p/core") {
            "//! Doc\n#![forbid(unsafe_code)]\n"
        } else {
            "// #![forbid(unsafe_code)]\n"
        }
        .to_owned())
    };
    assert_eq!(unsafe_code(&metadata, sources).unwrap(), ["engine: target engine is missing #![forbid(unsafe_code)]"]);
    // The fuzzer may use unsafe code in its binary but not in its library.
    let mut fuzz = package("dev/fuzz", &[]);
    fuzz.targets.push(Target { name: "program".into(), kind: vec!["bin".into()], ..fuzz.targets[0].clone() });
    let violations = unsafe_code(&workspace(vec![fuzz]), sources).unwrap();
    assert_eq!(violations, ["dev/fuzz: target dev_fuzz is missing #![forbid(unsafe_code)]"]);
}
