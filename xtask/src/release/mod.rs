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
use crate::{cargo, dist, process};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The arguments of `cargo xtask release`.
#[derive(clap::Args, Default)]
pub(crate) struct Args {
    /// Build only for this architecture
    #[arg(long, value_enum)]
    arch: Option<Architecture>,
    /// Fail unless this is the Git tag of the version in Cargo.toml, and the changelog has that version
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
    let sums = process::output(process::command("sh").args(["-c", "sha256sum *"]).current_dir(&directory))?;
    output.write("SHA256SUMS", &sums, 0o644)?;
    Ok(directory)
}

fn check_tag(tag: &str) -> Result<(), Error> {
    let file = cargo::root().join("CHANGELOG.md");
    let changelog = fs::read_to_string(&file).map_err(Error::file("read", &file))?;
    let has_heading = changelog.lines().any(|line| line.split(' ').take(2).eq(["##", VERSION]));
    if tag != format!("v{VERSION}") || !has_heading {
        return Err(Error::Usage(format!("the tag must be v{VERSION}, and CHANGELOG.md needs a heading {VERSION}")));
    }
    Ok(())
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
