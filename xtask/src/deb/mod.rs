//! `cargo xtask deb`: stages the shipped binaries and support files, and packages them with dpkg-deb.

mod tree;

use std::fs;
use std::path::{Path, PathBuf};

pub(crate) use tree::{MAINTAINER, Tree};

use crate::architecture::Architecture;
use crate::error::Error;
use crate::release::notices;
use crate::{cargo, dist, process, progress};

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

/// What goes into the packages of one architecture.
pub(crate) struct Contents<'a> {
    pub(crate) architecture: Architecture,
    /// The directory of the binaries.
    pub(crate) programs: &'a Path,
    /// The directory of the binaries for this machine, which generate the man pages and completions.
    pub(crate) native: &'a Path,
    /// The directory of the web page.
    pub(crate) page: &'a Path,
    /// The third-party notices, which a package needs if it is distributed.
    pub(crate) notices: Option<&'a str>,
    pub(crate) packing: Packing,
}

/// Builds the package and prints its path, which is the only output on stdout.
pub(crate) fn run(args: &Args) -> Result<(), Error> {
    process::find("dpkg-deb").ok_or(Error::NotDebian)?;
    let page = args.binaries.page()?;
    let binaries = args.binaries.or_build(|| dist::build(dist::Profile::Install))?;
    let packing = if args.fast { Packing::Fast } else { Packing::Release };
    println!("{}", progress::phase("Creating the package", || build(&binaries, &page, packing))?.display());
    Ok(())
}

/// Packages the binaries in `programs` and the web page in `page`, and returns the package's path in `target/deb`.
pub(crate) fn build(programs: &Path, page: &Path, packing: Packing) -> Result<PathBuf, Error> {
    build_in(&cargo::metadata()?.target_directory.join("deb"), programs, page, packing)
}

/// Works like [`build`], for a temporary package that must not replace the one that the user has built.
pub(crate) fn build_in(directory: &Path, programs: &Path, page: &Path, packing: Packing) -> Result<PathBuf, Error> {
    let notices = (packing == Packing::Release).then(|| notices::collect(page)).transpose()?;
    let architecture = Architecture::host()?;
    let notices = notices.as_deref();
    let contents = Contents { architecture, programs, native: programs, page, notices, packing };
    pack(&contents, directory)
}

/// Creates the package in `directory` and returns its path.
pub(crate) fn pack(contents: &Contents<'_>, directory: &Path) -> Result<PathBuf, Error> {
    let version = package_version(env!("CARGO_PKG_VERSION"));
    let architecture = contents.architecture.name();
    // GitHub renames an uploaded file with `~` in its name, which would then match neither checksums nor apt's index.
    let name = format!("trunkline_{}_{architecture}", env!("CARGO_PKG_VERSION"));
    let tree = contents.stage(directory.join(&name))?;
    let debian = cargo::root().join("packaging/debian");
    tree.copy(&debian.join("copyright"), "usr/share/doc/trunkline/copyright", 0o644)?;
    tree.copy(&debian.join("lintian-overrides"), "usr/share/lintian/overrides/trunkline", 0o644)?;
    tree.changelog(&version, &last_commit_time())?;
    // Debian has its own places for these.
    let zsh = tree.root().join("usr/share/zsh");
    let license = tree.root().join("usr/share/doc/trunkline/LICENSE");
    fs::rename(zsh.join("site-functions"), zsh.join("vendor-completions")).map_err(Error::file("rename", &zsh))?;
    fs::remove_file(&license).map_err(Error::file("remove", &license))?;
    tree.control(&version, architecture, contents.packing)?;
    let package = directory.join(format!("{name}.deb"));
    let compression = match contents.packing {
        Packing::Release => "-Zxz",
        Packing::Fast => "-Znone",
    };
    let mut command = process::command("dpkg-deb");
    command.args(["--root-owner-group", compression, "--build"]).arg(tree.root()).arg(&package);
    // Clamp timestamps to the last commit so that the package is reproducible.
    command.env("SOURCE_DATE_EPOCH", last_commit_time()).stdout(std::process::Stdio::null());
    process::status(&mut command).and_then(|status| {
        if status.success() { Ok(()) } else { Err(Error::Failed { command: "dpkg-deb --build".to_owned(), status }) }
    })?;
    tree.remove().map(|()| package)
}

/// Converts a semantic version for dpkg and RPM, which sort `1.0.0~rc.1` before `1.0.0`.
pub(crate) fn package_version(version: &str) -> String {
    version.replace('-', "~")
}

/// Returns the project's URL from `TRUNKLINE_HOMEPAGE`, which the hosted workflows set.
pub(crate) fn homepage() -> Option<String> {
    std::env::var("TRUNKLINE_HOMEPAGE").ok().filter(|url| !url.is_empty())
}

/// Returns the Unix timestamp of the last commit, or 0 if Git cannot provide it.
pub(crate) fn last_commit_time() -> String {
    if !cargo::root().join(".git").exists() {
        return "0".to_owned();
    }
    let output =
        process::output(process::command("git").args(["log", "-1", "--format=%ct"]).current_dir(cargo::root()));
    output.ok().map(|text| text.trim().to_owned()).filter(|text| !text.is_empty()).unwrap_or_else(|| "0".to_owned())
}

impl Contents<'_> {
    /// Creates the directory `root` with the files that every kind of package installs.
    pub(crate) fn stage(&self, root: PathBuf) -> Result<Tree, Error> {
        let tree = Tree::new(root)?;
        fill(&tree, self.programs)?;
        tree.copy_directory(self.page, "usr/share/trunkline/web")?;
        tree.copy(&cargo::root().join("LICENSE"), "usr/share/doc/trunkline/LICENSE", 0o644)?;
        if let Some(text) = self.notices {
            tree.write(&format!("usr/share/doc/trunkline/{}", notices::FILE), text, 0o644)?;
        }
        let main = self.native.join("trunkline");
        for (shell, file) in [
            ("bash", "bash-completion/completions/trunkline"),
            ("zsh", "zsh/site-functions/_trunkline"),
            ("fish", "fish/vendor_completions.d/trunkline.fish"),
        ] {
            let script = process::output(process::command(&main).args(["completions", shell]))?;
            tree.write(&format!("usr/share/{file}"), &script, 0o644)?;
        }
        tree.manual(&main).map(|()| tree)
    }
}

/// Adds the binaries and the files from the repository to the staging directory.
fn fill(tree: &Tree, programs: &Path) -> Result<(), Error> {
    let packaging = cargo::root().join("packaging");
    for name in dist::BINARIES {
        let target = if name == "trunkline" { "usr/bin" } else { "usr/lib/trunkline" };
        tree.copy(&programs.join(name), &format!("{target}/{name}"), 0o755)?;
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
    // Docker reads these only if a plugin's socket is missing, for which it would wait 15 seconds at every call. Their
    // text is too long for a socket's path, so Docker fails at once, and quotes it (`pkg/plugins` in moby).
    for plugin in ["trunkline", "trunkline-macvlan", "trunkline-ipvlan", "trunkline-overlay"] {
        tree.copy(&packaging.join("docker/not-running.spec"), &format!("usr/lib/docker/plugins/{plugin}.spec"), 0o644)?;
    }
    tree.copy(&packaging.join("hooks"), "usr/lib/trunkline/hooks", 0o755)?;
    tree.copy(&packaging.join("trunkline.toml"), "etc/trunkline/trunkline.toml", 0o644).map(drop)
}

/// Returns the sorted entries of a directory.
pub(crate) fn files(directory: &Path) -> Result<Vec<PathBuf>, Error> {
    let read = fs::read_dir(directory).and_then(|entries| entries.map(|e| e.map(|e| e.path())).collect());
    let mut found: Vec<PathBuf> = read.map_err(Error::file("read", directory))?;
    found.sort();
    Ok(found)
}

fn name(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}
