//! Builds the RPM package with rpmbuild.

use std::path::Path;

use super::VERSION;
use crate::deb::{self, Contents, Packing};
use crate::error::Error;
use crate::scratch::ScratchDir;
use crate::{cargo, process};

/// Creates the package in `output`.
pub(super) fn pack(contents: &Contents<'_>, output: &Path) -> Result<(), Error> {
    let tree = contents.stage(output.join("rpm"))?;
    let packaging = cargo::root().join("packaging");
    let scratch = ScratchDir::new()?;
    let mut macros = vec![
        format!("_topdir {}", scratch.path().display()),
        format!("_rpmdir {}", output.display()),
        // Like that of the Debian package, the file's name must not have the `~` of a prerelease.
        format!("_build_name_fmt trunkline-{VERSION}-%%{{RELEASE}}.%%{{ARCH}}.rpm"),
        format!("tree {}", tree.root().display()),
        format!("packaging {}", packaging.display()),
        format!("trunkline_version {}", deb::package_version(VERSION)),
        format!("_binary_payload {}", if contents.packing == Packing::Fast { "w0.gzdio" } else { "w6.xzdio" }),
    ];
    macros.extend(deb::homepage().map(|url| format!("homepage {url}")));
    let mut command = process::command("rpmbuild");
    command.args(["-bb", "--quiet", "--target", &format!("{}-linux", contents.architecture.machine())]);
    command.args(macros.iter().flat_map(|definition| ["--define", definition]));
    process::output(
        command.arg(packaging.join("rpm/trunkline.spec")).env("SOURCE_DATE_EPOCH", deb::last_commit_time()),
    )?;
    tree.remove()
}
