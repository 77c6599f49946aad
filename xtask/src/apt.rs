//! Installs, downloads and searches for Debian packages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::architecture::Architecture;
use crate::error::Error;
use crate::scratch::ScratchDir;
use crate::setup::{self, packages};
use crate::{process, progress, sudo};

/// The maximum number of installation attempts. The package lists are updated between attempts.
const MAX_ATTEMPTS: u32 = 3;

/// The arguments that download packages with their dependencies. Without locking, any user can do that.
const DOWNLOAD: &[&str] = &["install", "-y", "--no-install-recommends", "--download-only", "-o", "Debug::NoLocking=1"];

/// Where a Debian release moves some time after its support ends. Consul and Linux 5.10 come from such a release.
const ARCHIVE: &str = "http://archive.debian.org/debian/";

/// Installs packages without their recommendations. Fails if that would remove another package.
pub(crate) fn install(packages: &[&str]) -> Result<(), Error> {
    if packages.is_empty() {
        return Ok(());
    }
    progress::phase("Installing Debian packages", || install_with(&[], packages))
}

/// Installs a package file, replacing any installed version but keeping edited configuration files.
pub(crate) fn install_file(package: &Path) -> Result<(), Error> {
    let flags = ["--reinstall", "--allow-downgrades", "-o", "Dpkg::Options::=--force-confold"];
    progress::phase("Installing the package", || install_with(&flags, &[&package.to_string_lossy()]))
}

/// Downloads packages into `dir`, with their dependencies that are not installed.
pub(crate) fn download_with_dependencies(packages: &[&str], dir: &Path) -> Result<(), Error> {
    let options = [format!("Dir::Cache::Archives={}", dir.display())];
    let download = || get(&options, &[DOWNLOAD, packages].concat());
    if download().is_ok() {
        return Ok(());
    }
    update_what_is_possible();
    download()
}

/// Updates the machine's package lists. A source that fails may not be the one with the packages that are needed.
fn update_what_is_possible() {
    if let Err(error) = update(&[]) {
        progress::print(&format!("warning: {error}"));
    }
}

/// Downloads packages of another Debian release or architecture into a temporary directory in the cache, with the
/// dependencies that are not installed in the root file system `base`.
pub(crate) fn download_closure(
    suite: &str,
    architecture: Architecture,
    packages: &[&str],
    base: Option<&Path>,
) -> Result<ScratchDir, Error> {
    let cache = cache()?;
    let directory = ScratchDir::new_in(&cache)?;
    let mut options = private_lists(suite, architecture)?;
    options.push(format!("Dir::Cache::Archives={}", directory.path().display()));
    options.extend(base.map(|base| format!("Dir::State::status={}/var/lib/dpkg/status", base.display())));
    get(&options, &[DOWNLOAD, packages].concat()).map(|()| directory)
}

/// Updates the package lists that `options` select. Without options, these are the machine's own, which needs root.
pub(crate) fn update(options: &[String]) -> Result<(), Error> {
    if options.is_empty() { get_as_root(&["update"]) } else { get(options, &["update"]) }
}

/// Returns the numbers in a version or package name, for ordering.
pub(crate) fn version_key(version: &str) -> Vec<u64> {
    version.split(|c: char| !c.is_ascii_digit()).filter_map(|digits| digits.parse().ok()).collect()
}

/// Runs `apt-get install`. Updates the package lists only if an attempt fails.
fn install_with(flags: &[&str], packages: &[&str]) -> Result<(), Error> {
    progress::print(&format!("+ apt-get install {}", [flags, packages].concat().join(" ")));
    setup::require_root_on_debian("installs packages")?;
    let arguments = [&["install", "-y", "--no-install-recommends", "--no-remove"], flags, packages].concat();
    for attempt in 1.. {
        match get_as_root(&arguments) {
            Err(_) if attempt < MAX_ATTEMPTS => {
                std::thread::sleep(Duration::from_secs(u64::from(attempt)));
                update_what_is_possible();
            }
            result => return result,
        }
    }
    Ok(())
}

/// Runs apt-get and includes its output in the error if it fails. `options` are `-o` settings.
fn get(options: &[String], arguments: &[&str]) -> Result<(), Error> {
    run(apt_get(options).args(arguments), arguments)
}

fn get_as_root(arguments: &[&str]) -> Result<(), Error> {
    sudo::authorize("installs packages")?;
    run(&mut sudo::elevate(apt_get(&[]).args(arguments)), arguments)
}

/// Downloads one package file into `dir`.
pub(crate) fn download(options: &[String], package: &str, dir: &Path) -> Result<(), Error> {
    let arguments = ["download", package];
    run(apt_get(options).args(arguments).current_dir(dir), &arguments)
}

fn apt_get(options: &[String]) -> Command {
    let mut command = process::command("apt-get");
    // Download as root, because apt's sandbox user cannot write under root's home directory.
    let defaults = ["Acquire::Retries=3", "DPkg::Lock::Timeout=300", "APT::Sandbox::User=root"];
    command.env("DEBIAN_FRONTEND", "noninteractive").env("LC_ALL", "C").arg("-q");
    // Keep needrestart from restarting unrelated services such as Docker.
    command.env("NEEDRESTART_SUSPEND", "1");
    for option in defaults.into_iter().chain(options.iter().map(String::as_str)) {
        command.args(["-o", option]);
    }
    command
}

fn run(command: &mut Command, arguments: &[&str]) -> Result<(), Error> {
    let output = command.stdin(Stdio::null()).output().map_err(process::start_error(command))?;
    if output.status.success() {
        return Ok(());
    }
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().filter(|line| !line.starts_with("Ign:")).collect();
    let log = lines[lines.len().saturating_sub(15)..].join("\n");
    Err(Error::Apt { arguments: arguments.join(" "), log })
}

/// Returns the package names that match a regular expression.
pub(crate) fn search(options: &[String], pattern: &str) -> Result<Vec<String>, Error> {
    let mut command = process::command("apt-cache");
    for option in options {
        command.args(["-o", option]);
    }
    let found = process::output(command.args(["search", "-n", pattern]))?;
    Ok(found.lines().filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect())
}

/// Returns the URLs of this machine's main and security mirrors. Defaults to deb.debian.org.
pub(crate) fn mirrors() -> (String, String) {
    let mut mirrors = ("http://deb.debian.org/debian/".to_owned(), "http://deb.debian.org/debian-security/".to_owned());
    let mut command = process::command("apt-get");
    command.args(["indextargets", "--format", "$(LABEL)|$(REPO_URI)", "Created-By: Packages"]);
    for line in process::output(&mut command).unwrap_or_default().lines() {
        match line.split_once('|') {
            Some(("Debian", uri)) => mirrors.0 = uri.to_owned(),
            Some(("Debian-Security", uri)) => mirrors.1 = uri.to_owned(),
            _ => {}
        }
    }
    mirrors
}

/// Creates and returns the download cache directory, `$XDG_CACHE_HOME/trunkline`.
pub(crate) fn cache() -> Result<PathBuf, Error> {
    let home = || Some(PathBuf::from(std::env::var_os("HOME")?).join(".cache"));
    let base = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute()).or_else(home);
    let dir = base.unwrap_or_else(|| "/root/.cache".into()).join("trunkline");
    fs::create_dir_all(&dir).map_err(Error::file("create", &dir))?;
    Ok(dir)
}

/// Downloads the package lists of a Debian release into the cache, and returns the apt options that select them.
pub(crate) fn private_lists(suite: &str, architecture: Architecture) -> Result<Vec<String>, Error> {
    packages::install(&[packages::DEBIAN_KEYS])?;
    let apt = cache()?.join(architecture.name()).join(format!("apt-{suite}"));
    for dir in ["lists/partial", "archives/partial"] {
        fs::create_dir_all(apt.join(dir)).map_err(Error::file("create", apt.join(dir)))?;
    }
    let list = apt.join("sources.list");
    let dir = apt.display();
    let options = vec![
        format!("Dir::Etc::SourceList={}", list.display()),
        "Dir::Etc::SourceParts=/dev/null".to_owned(),
        // Hide the installed packages, whose versions apt would prefer if they are newer.
        "Dir::State::status=/dev/null".to_owned(),
        format!("Dir::State::Lists={dir}/lists"),
        format!("Dir::Cache={dir}"),
        format!("APT::Architecture={}", architecture.name()),
        format!("APT::Architectures={}", architecture.name()),
    ];

    let (main, security) = mirrors();
    let deb = "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg]";
    let mut sources = format!("{deb} {main} {suite} main\n");
    // Only a release has a separate suite for its security updates.
    if suite != "sid" && !suite.ends_with("-backports") {
        sources += &format!("{deb} {security} {suite}-security main\n");
    }
    fs::write(&list, sources).map_err(Error::file("write", &list))?;
    let Err(error) = update(&options) else { return Ok(options) };

    // A current release is not in the archive, so it never loses its security updates this way.
    fs::write(&list, format!("{deb} {ARCHIVE} {suite} main\n")).map_err(Error::file("write", &list))?;
    match get(&options, &["update", "--error-on=any"]) {
        Ok(()) => Ok(options),
        Err(_) => Err(error),
    }
}
