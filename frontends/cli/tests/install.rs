//! Tests `trunkline install` and `--uninstall` in a temporary root directory.

#![allow(clippy::unwrap_used, reason = "tests panic on unexpected results")]

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::{Command, Output};

use tempfile::TempDir;

/// Creates a root directory with the plugin binaries and, if `units` is set, the systemd units.
fn fake_root(units: bool) -> TempDir {
    let root = tempfile::tempdir().unwrap();
    let put = |path: &str| {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "a program").unwrap();
    };
    put("usr/lib/trunkline/trunkline-cni");
    put("usr/lib/trunkline/trunkline-netavark");
    if units {
        put("usr/lib/systemd/system/trunkline-docker.service");
    }
    root
}

fn install(root: &TempDir, line: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_trunkline"));
    command.arg("install").arg("--root").arg(root.path()).args(line.split_whitespace());
    command.output().unwrap()
}

fn ok(root: &TempDir, line: &str) -> String {
    let output = install(root, line);
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

/// Maps each path under `root` to its contents or symlink target.
fn files(root: &TempDir) -> BTreeMap<String, String> {
    fn walk(directory: &Path, root: &Path, found: &mut BTreeMap<String, String>) {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.strip_prefix(root).unwrap().display().to_string();
            if path.is_symlink() {
                found.insert(name, format!("-> {}", fs::read_link(&path).unwrap().display()));
            } else if path.is_dir() {
                walk(&path, root, found);
            } else {
                found.insert(name, fs::read_to_string(&path).unwrap());
            }
        }
    }
    let mut found = BTreeMap::new();
    walk(root.path(), root.path(), &mut found);
    found
}

const ALL: &str = "--cni --docker --podman";

#[test]
fn install_is_idempotent_and_reversible() {
    let root = fake_root(true);
    let before = files(&root);
    let stdout = ok(&root, ALL);
    let mut created = files(&root);
    created.retain(|path, _| !before.contains_key(path));
    assert_eq!(created.remove("opt/cni/bin/trunkline-cni").unwrap(), "a program");
    assert!(created.remove("etc/trunkline/cni-copies").unwrap().ends_with("  /opt/cni/bin/trunkline-cni\n"));
    let expected: BTreeMap<String, String> = [
        (
            "etc/systemd/system/multi-user.target.wants/trunkline-docker.service",
            "/usr/lib/systemd/system/trunkline-docker.service",
        ),
        (
            "etc/systemd/system/trunkline.service.wants/trunkline-docker.service",
            "/usr/lib/systemd/system/trunkline-docker.service",
        ),
        ("usr/local/libexec/netavark/trunkline-macvlan", "/usr/lib/trunkline/trunkline-netavark"),
        ("usr/local/libexec/netavark/trunkline-ipvlan", "/usr/lib/trunkline/trunkline-netavark"),
        ("usr/local/libexec/netavark/trunkline-overlay", "/usr/lib/trunkline/trunkline-netavark"),
    ]
    .map(|(path, target)| (path.to_owned(), format!("-> {target}")))
    .into();
    assert_eq!(created, expected);
    assert_eq!(stdout.lines().filter(|line| line.starts_with("created /")).count(), 6, "{stdout}");
    assert_eq!(stdout.lines().count(), 6, "{stdout}");
    // A second installation changes nothing.
    let after = files(&root);
    let again = ok(&root, ALL);
    assert_eq!(again.lines().filter(|line| line.ends_with(" is up to date")).count(), 6, "{again}");
    assert_eq!(files(&root), after);
    // Uninstalling restores the original state.
    let uninstalled = ok(&root, &format!("{ALL} --uninstall"));
    assert_eq!(uninstalled.lines().filter(|line| line.starts_with("removed /")).count(), 6, "{uninstalled}");
    assert_eq!(uninstalled.lines().count(), 6, "{uninstalled}");
    assert_eq!(files(&root), before);
    let again = ok(&root, &format!("{ALL} --uninstall"));
    assert_eq!(again.lines().filter(|line| line.ends_with(" does not exist")).count(), 6, "{again}");
}

#[test]
fn docker_needs_only_a_flag_without_systemd_units() {
    let root = fake_root(false);
    let before = files(&root);
    let stdout = ok(&root, "--docker");
    assert!(stdout.ends_with("--docker-plugins /run/docker/plugins\n"), "{stdout}");
    assert_eq!(files(&root), before);
}

#[test]
fn custom_netavark_directory_is_added_to_podman_config() {
    let root = fake_root(false);
    let before = files(&root);
    ok(&root, "--podman --netavark-dir /srv/plug\"ins");
    let conf = &files(&root)["etc/containers/containers.conf.d/50-trunkline.conf"];
    assert!(
        conf.contains("[network]\nnetavark_plugin_dirs = [\"/srv/plug\\\"ins\", \"/usr/local/libexec/netavark\", "),
        "{conf}"
    );
    ok(&root, "--podman --netavark-dir /srv/plug\"ins --uninstall");
    assert_eq!(files(&root), before);
    // An existing setting that hides the plugin directory is reported but not changed.
    let own = root.path().join("etc/containers/containers.conf");
    fs::write(&own, "[network]\nnetavark_plugin_dirs = [\"/opt/x\"]\n").unwrap();
    let stdout = ok(&root, "--podman");
    assert!(
        stdout.contains(
            "note: /etc/containers/containers.conf sets netavark_plugin_dirs without /usr/local/libexec/netavark"
        ),
        "{stdout}"
    );
    fs::write(&own, "[network]\nnetavark_plugin_dirs = [\"/opt/x\", \"/usr/local/libexec/netavark\"]\n").unwrap();
    assert!(!ok(&root, "--podman").contains("note:"));
}

#[test]
fn install_preserves_unmanaged_files() {
    let root = fake_root(false);
    let foreign = root.path().join("usr/local/libexec/netavark/trunkline-overlay");
    fs::create_dir_all(foreign.parent().unwrap()).unwrap();
    fs::write(&foreign, "precious").unwrap();
    let before = files(&root);
    // One conflict prevents the entire installation.
    let output = install(&root, ALL);
    let error = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(1), b"".as_slice()), "{error}");
    assert!(error.contains("libexec/netavark/trunkline-overlay already exists"), "{error}");
    assert_eq!(files(&root), before);
    let stdout = ok(&root, "--podman --uninstall");
    assert!(stdout.contains("skipped /usr/local/libexec/netavark/trunkline-overlay"), "{stdout}");
    assert_eq!(files(&root), before);
    // A symlink with another target and a file with other contents are also preserved.
    fs::remove_file(&foreign).unwrap();
    symlink("/bin/true", &foreign).unwrap();
    assert_eq!(install(&root, "--podman").status.code(), Some(1));
    let drop_in = root.path().join("etc/containers/containers.conf.d/50-trunkline.conf");
    fs::create_dir_all(drop_in.parent().unwrap()).unwrap();
    fs::write(&drop_in, "precious").unwrap();
    assert_eq!(install(&root, "--podman --netavark-dir /srv").status.code(), Some(1));
    ok(&root, "--podman --netavark-dir /srv --uninstall");
    ok(&root, "--podman --uninstall");
    assert_eq!(fs::read_to_string(&drop_in).unwrap(), "precious");
    assert_eq!(fs::read_link(&foreign).unwrap(), Path::new("/bin/true"));
}

/// The thick Multus looks for plugins inside its own container, where a link into /usr/lib would dangle.
#[test]
fn cni_plugin_is_a_copy_that_follows_its_original() {
    let root = fake_root(false);
    let original = root.path().join("usr/lib/trunkline/trunkline-cni");
    let copy = root.path().join("usr/lib/cni/trunkline-cni");
    let install_copy = "--cni --cni-bin /usr/lib/cni";
    fs::remove_file(&original).unwrap();
    let missing = String::from_utf8(install(&root, "--cni").stderr).unwrap();
    assert!(missing.contains("trunkline-cni not found in /usr/lib/trunkline or /usr/local/lib"), "{missing}");

    let other = root.path().join("opt/trunkline");
    fs::create_dir_all(&other).unwrap();
    fs::write(other.join("trunkline-cni"), "version 1").unwrap();
    ok(&root, &format!("{install_copy} --lib /opt/trunkline"));
    assert_eq!(files(&root)["usr/lib/cni/trunkline-cni"], "version 1");
    assert_eq!(fs::metadata(&copy).unwrap().permissions().mode() & 0o777, 0o755);

    fs::write(&original, "version 2").unwrap();
    assert!(ok(&root, install_copy).starts_with("updated /usr/lib/cni/trunkline-cni"));
    assert_eq!(files(&root)["usr/lib/cni/trunkline-cni"], "version 2");

    // The copy can be removed after its original has been deleted.
    fs::remove_file(&original).unwrap();
    assert_eq!(ok(&root, &format!("{install_copy} --uninstall")), "removed /usr/lib/cni/trunkline-cni\n");
}

#[test]
fn cni_plugin_that_someone_else_wrote_is_neither_replaced_nor_removed() {
    for was_ours_before in [false, true] {
        let root = fake_root(false);
        fs::create_dir_all(root.path().join("opt/cni/bin")).unwrap();
        if was_ours_before {
            ok(&root, "--cni");
        }
        fs::write(root.path().join("opt/cni/bin/trunkline-cni"), "precious").unwrap();

        assert_eq!(install(&root, "--cni").status.code(), Some(1));
        assert!(ok(&root, "--cni --uninstall").starts_with("skipped /opt/cni/bin/trunkline-cni"));
        assert_eq!(files(&root)["opt/cni/bin/trunkline-cni"], "precious");
        assert!(!files(&root).contains_key("etc/trunkline/cni-copies"));
    }
}

/// The DaemonSet of the same release writes the same bytes as the package would.
#[test]
fn identical_cni_plugin_is_removed_only_if_we_installed_it() {
    let root = fake_root(false);
    let plugin = root.path().join("opt/cni/bin/trunkline-cni");
    fs::create_dir_all(plugin.parent().unwrap()).unwrap();
    fs::copy(root.path().join("usr/lib/trunkline/trunkline-cni"), &plugin).unwrap();

    assert!(ok(&root, "--cni --uninstall").starts_with("skipped /opt/cni/bin/trunkline-cni"));
    assert!(plugin.exists());
}

#[test]
fn symlink_follows_its_plugin_to_another_directory() {
    let root = fake_root(false);
    let other = root.path().join("opt/trunkline");
    fs::create_dir_all(&other).unwrap();
    fs::write(other.join("trunkline-netavark"), "a program").unwrap();
    ok(&root, "--podman --lib /opt/trunkline");

    assert!(ok(&root, "--podman").starts_with("updated /usr/local/libexec/netavark/trunkline-macvlan"));
    assert_eq!(
        files(&root)["usr/local/libexec/netavark/trunkline-macvlan"],
        "-> /usr/lib/trunkline/trunkline-netavark"
    );
}
