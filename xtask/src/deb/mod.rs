//! `cargo xtask deb`: stages the shipped binaries and support files, and packages them with dpkg-deb.

mod tree;

use std::fs;
use std::path::{Path, PathBuf};

use crate::cargo::{self, Metadata};
use crate::error::Error;
use crate::{dist, process, progress};
use tree::Tree;

/// The arguments of `cargo xtask deb`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Do not compress the package
    #[arg(long)]
    fast: bool,
    #[command(flatten)]
    binaries: dist::Prebuilt,
}

/// Whether the package is compressed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Packing {
    /// Compressed, for distribution.
    Release,
    /// Uncompressed, for use on this machine.
    Fast,
}

/// Builds the package and prints its path, which is the only output on stdout.
pub(crate) fn run(args: &Args) -> Result<(), Error> {
    process::find("dpkg-deb").ok_or(Error::NotDebian)?;
    let (page, binaries) = (args.binaries.page()?, args.binaries.or_build(dist::build)?);
    let packing = if args.fast { Packing::Fast } else { Packing::Release };
    println!("{}", progress::phase("Creating the package", || build(&binaries, &page, packing))?.display());
    Ok(())
}

/// Packages the binaries in `programs` and the web page in `page`, and returns the package's path.
pub(crate) fn build(programs: &Path, page: &Path, packing: Packing) -> Result<PathBuf, Error> {
    let metadata = cargo::metadata()?;
    let architecture = process::output(process::command("dpkg").arg("--print-architecture"))?.trim().to_owned();
    let version = env!("CARGO_PKG_VERSION");
    let directory = metadata.target_directory.join("deb");
    let name = format!("trunkline_{version}_{architecture}");
    let tree = Tree::new(directory.join(&name))?;
    fill(&tree, &metadata, programs)?;
    tree.copy_directory(page, "usr/share/trunkline/web")?;
    tree.control(version, &architecture, packing)?;
    let package = directory.join(format!("{name}.deb"));
    let compression = match packing {
        Packing::Release => "-Zxz",
        Packing::Fast => "-Znone",
    };
    let mut command = process::command("dpkg-deb");
    command.args(["--root-owner-group", compression, "--build"]).arg(tree.root()).arg(&package);
    // Clamp timestamps to the last commit so that the package is reproducible.
    command.env("SOURCE_DATE_EPOCH", last_commit_time()).stdout(std::process::Stdio::null());
    process::status(&mut command).and_then(|status| match status.success() {
        true => Ok(()),
        false => Err(Error::Failed { command: "dpkg-deb --build".to_owned(), status }),
    })?;
    fs::remove_dir_all(tree.root()).map_err(Error::file("remove", tree.root()))?;
    Ok(package)
}

/// Returns the Unix timestamp of the last commit, or 0 if Git cannot provide it.
fn last_commit_time() -> String {
    if !cargo::root().join(".git").exists() {
        return "0".to_owned();
    }
    let output =
        process::output(process::command("git").args(["log", "-1", "--format=%ct"]).current_dir(cargo::root()));
    output.ok().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty()).unwrap_or_else(|| "0".to_owned())
}

/// Adds the files to install to the staging directory.
fn fill(tree: &Tree, metadata: &Metadata, programs: &Path) -> Result<(), Error> {
    let packaging = metadata.workspace_root.join("packaging");
    let mut main = PathBuf::new();
    for name in dist::BINARIES {
        let source = programs.join(name);
        let target = if name == "trunkline" { "usr/bin" } else { "usr/lib/trunkline" };
        let placed = tree.copy(&source, &format!("{target}/{name}"), 0o755)?;
        if name == "trunkline" {
            main = placed;
        }
    }
    // Podman searches /usr/libexec/netavark by default. Existing configurations may refer to the second path.
    for driver in ["macvlan", "ipvlan", "overlay"] {
        tree.link("../../lib/trunkline/trunkline-netavark", &format!("usr/libexec/netavark/trunkline-{driver}"))?;
        tree.link("../trunkline-netavark", &format!("usr/lib/trunkline/netavark/trunkline-{driver}"))?;
    }
    for (file, destination) in [
        ("10-trunkline.network", "usr/lib/systemd/network"),
        ("10-trunkline-managed.network", "usr/lib/systemd/network"),
        ("80-trunkline.rules", "usr/lib/udev/rules.d"),
        ("trunkline.conf", "usr/lib/NetworkManager/conf.d"),
    ] {
        tree.copy(&packaging.join("network").join(file), &format!("{destination}/{file}"), 0o644)?;
    }
    tree.copy(&packaging.join("sysusers/trunkline.conf"), "usr/lib/sysusers.d/trunkline.conf", 0o644)?;
    for unit in files(&packaging.join("systemd"))? {
        tree.copy(&unit, &format!("usr/lib/systemd/system/{}", name(&unit)), 0o644)?;
    }
    tree.copy_directory(&packaging.with_file_name("examples"), "usr/share/doc/trunkline/examples")?;
    tree.copy_directory(&packaging.with_file_name("docs"), "usr/share/doc/trunkline/docs")?;
    for file in ["alerts.yml", "dashboard.json"] {
        tree.copy(&packaging.join("monitoring").join(file), &format!("usr/share/trunkline/monitoring/{file}"), 0o644)?;
    }
    tree.copy(&packaging.join("docker/move-network"), "usr/lib/trunkline/move-network", 0o755)?;
    tree.copy(&packaging.join("trunkline.toml"), "etc/trunkline/trunkline.toml", 0o644)?;
    tree.copy(&packaging.join("debian/copyright"), "usr/share/doc/trunkline/copyright", 0o644)?;
    tree.copy(&packaging.join("debian/lintian-overrides"), "usr/share/lintian/overrides/trunkline", 0o644)?;
    tree.changelog(env!("CARGO_PKG_VERSION"), &last_commit_time())?;
    for (shell, file) in [
        ("bash", "bash-completion/completions/trunkline"),
        ("zsh", "zsh/vendor-completions/_trunkline"),
        ("fish", "fish/vendor_completions.d/trunkline.fish"),
    ] {
        let script = process::output(process::command(&main).args(["completions", shell]))?;
        tree.write(&format!("usr/share/{file}"), &script, 0o644)?;
    }
    tree.manual(&main)
}

fn files(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let read = fs::read_dir(directory).and_then(|entries| entries.map(|e| e.map(|e| e.path())).collect());
    let mut found: Vec<PathBuf> = read.map_err(Error::file("read", directory))?;
    found.sort();
    Ok(found)
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
