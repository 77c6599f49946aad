//! `cargo xtask release`: builds every artifact of a release into `target/artifacts`.

pub(crate) mod notices;
mod plugin;
mod rpm;

use std::fs;
use std::path::{Path, PathBuf};

use crate::architecture::Architecture;
use crate::deb::{self, Contents, Packing, Tree};
use crate::error::Error;
use crate::progress::phase;
use crate::setup::{self, packages};
use crate::{cargo, dist, lint, process};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The arguments of `cargo xtask release`.
#[derive(clap::Args, Default)]
pub(crate) struct Args {
    /// Build only for this architecture
    #[arg(long, value_enum)]
    arch: Option<Architecture>,
    /// Fail unless this is the Git tag of the version in Cargo.toml, and the documents are ready for it
    #[arg(long)]
    tag: Option<String>,
    /// Compress the artifacts as little as possible
    #[arg(long)]
    fast: bool,
    // Binaries for another architecture are in a subdirectory, such as `DIR/arm64`.
    #[command(flatten)]
    binaries: dist::Prebuilt,
}

/// Builds the artifacts and returns their directory.
pub(crate) fn build(args: &Args) -> Result<PathBuf, Error> {
    args.tag.as_deref().map(check_tag).transpose()?;
    setup::require_apt()?;
    packages::install(&[packages::RELEASE])?;
    let directory = cargo::metadata()?.target_directory.join("artifacts");
    let output = Tree::new(directory.clone())?;
    let page = args.binaries.page()?;
    let native = args.binaries.or_build(|| dist::build(dist::Profile::Release))?;
    let packing = if args.fast { Packing::Fast } else { Packing::Release };
    let notices = notices::collect(&page)?;
    output.write(notices::FILE, &notices, 0o644)?;
    for architecture in Architecture::ALL.into_iter().filter(|it| args.arch.is_none_or(|only| only == *it)) {
        let programs = if architecture == Architecture::host()? {
            native.clone()
        } else {
            args.binaries.or_cross_build(architecture)?
        };
        let programs = &programs;
        let page = &page;
        let notices = Some(notices.as_str());
        let contents = Contents { architecture, programs, native: &native, page, notices, packing };
        phase(&format!("Packaging for {}", architecture.name()), || {
            deb::pack(&contents, &directory)?;
            rpm::pack(&contents, &directory)?;
            tarball(&contents, &directory)?;
            plugin::pack(&contents, &directory)
        })?;
    }
    phase("Packaging the guide", || guide(&directory, packing))?;
    output.write("install.sh", &installer(deb::homepage().as_deref())?, 0o755)?;
    process::run(process::command(cargo::root().join("packaging/release/sign.sh")).arg(&directory))?;
    Ok(directory)
}

fn read(path: &str) -> Result<String, Error> {
    fs::read_to_string(cargo::root().join(path)).map_err(Error::file("read", path))
}

fn check_tag(tag: &str) -> Result<(), Error> {
    let changelog = read("CHANGELOG.md")?;
    let has_heading = changelog.lines().any(|line| line.split(' ').take(2).eq(["##", VERSION]));
    if tag != format!("v{VERSION}") || !has_heading {
        return Err(Error::Usage(format!("the tag must be v{VERSION}, and CHANGELOG.md needs a heading {VERSION}")));
    }
    // The announced command installs the latest release, which a prerelease never is.
    let is_prerelease = VERSION.contains('-');
    if !is_prerelease && read("README.md")?.contains("There are no downloads yet") {
        let hint = "run `packaging/release/announce.sh OWNER/REPOSITORY`, and tag the result";
        return Err(Error::Usage(format!("README.md says that there are no downloads\nhint: {hint}")));
    }
    check_contacts(deb::MAINTAINER, &read("SECURITY.md")?)
}

/// Fails unless the package's `maintainer` and the `security_policy` each have an address that users can write to.
fn check_contacts(maintainer: &str, security_policy: &str) -> Result<(), Error> {
    let (_, reporting) = security_policy.split_once("## Report a vulnerability").unwrap_or_default();
    let contacts =
        [(maintainer, "MAINTAINER in xtask/src/deb/tree.rs"), (reporting, "\"Report a vulnerability\" in SECURITY.md")];
    for (text, place) in contacts {
        // RFC 2606 reserves these domains.
        let is_placeholder = [".invalid", ".example", "@example."].iter().any(|domain| text.contains(domain));
        if is_placeholder || !text.contains('@') {
            let hint = "put an email address that you read there, and tag the result";
            return Err(Error::Usage(format!(
                "{place} has no real address, so users could not reach you\nhint: {hint}"
            )));
        }
    }
    Ok(())
}

/// Returns the script that downloads and installs the latest release of the project at `homepage`.
fn installer(homepage: Option<&str>) -> Result<String, Error> {
    let downloads = homepage.map(|url| format!("{}/releases/latest/download", url.trim_end_matches('/')));
    Ok(read("packaging/release/install.sh")?.replace("@DOWNLOADS@", &downloads.unwrap_or_default()))
}

/// Creates the archive of the user guide's web pages.
fn guide(output: &Path, packing: Packing) -> Result<(), Error> {
    let tree = Tree::new(output.join(format!("trunkline-guide-{VERSION}")))?;
    tree.copy_directory(&lint::build_guide()?, ".")?;
    archive(tree, packing)
}

/// Creates the tarball, which has the files of the packages and a script that installs them.
fn tarball(contents: &Contents<'_>, output: &Path) -> Result<(), Error> {
    let tree = contents.stage(output.join(format!("trunkline-{VERSION}-linux-{}", contents.architecture.name())))?;
    let source = cargo::root().join("packaging/tarball");
    tree.copy(&source.join("install.sh"), "install.sh", 0o755)?;
    tree.copy(&source.join("logrotate"), "etc/logrotate.d/trunkline", 0o644)?;
    for service in ["trunkline", "trunkline-dns", "trunkline-docker"] {
        tree.copy(&source.join("openrc").join(service), &format!("etc/init.d/{service}"), 0o755)?;
    }
    archive(tree, contents.packing)
}

/// Replaces a directory with a reproducible `.tar.gz` file of the same name.
fn archive(tree: Tree, packing: Packing) -> Result<(), Error> {
    let name = tree.root().file_name().unwrap_or_default();
    let parent = tree.root().parent().unwrap_or(tree.root());
    let mut command = process::command("tar");
    command.args(["--create", "--sort=name", "--owner=0", "--group=0", "--numeric-owner"]).current_dir(parent);
    command.arg(format!("--mtime=@{}", deb::last_commit_time()));
    command.args(["-I", if packing == Packing::Fast { "gzip -n -1" } else { "gzip -n -9" }]);
    process::output(command.arg(format!("--file={}.tar.gz", name.display())).arg(name))?;
    tree.remove()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tag_needs_a_real_maintainer_and_security_contact() {
        let policy = "## Report a vulnerability\nWrite to ann@trunkline.org.";
        check_contacts("Ann <ann@trunkline.org>", policy).unwrap();
        assert!(check_contacts("Ann <ann@trunkline.invalid>", policy).is_err());
        assert!(check_contacts("Ann <ann@trunkline.org>", "eth0@if2\n## Report a vulnerability\n").is_err());
    }

    #[test]
    fn installer_downloads_from_the_homepage() {
        let script = installer(Some("https://example.org/owner/name")).unwrap();
        assert!(script.contains("${TRUNKLINE_DOWNLOADS:-https://example.org/owner/name/releases/latest/download}"));
        assert!(installer(None).unwrap().contains("${TRUNKLINE_DOWNLOADS:-}"));
    }

    #[test]
    fn truncated_installer_runs_nothing() {
        let script = installer(None).unwrap();
        let start = script.find("\n{").unwrap();
        for (length, _) in script.trim_end().match_indices('\n').filter(|(length, _)| *length > start) {
            // With -x, the shell prints each command that it runs after a plus sign.
            let output = process::command("sh").args(["-xc", &script[..length]]).output().unwrap();
            let stderr = String::from_utf8_lossy(&output.stderr);
            assert!(!output.status.success() && !stderr.contains("+ "), "after {length} bytes: {stderr}");
        }
    }
}
