//! Builds the tests and the binaries and package that they exercise.

use std::fs;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::ENABLE_SYSTEM_TESTS;
use crate::error::Error;
use crate::{cargo, deb, dist, process, web};

/// The cargo arguments that select every test. Always using the same selection keeps cargo from rebuilding
/// dependencies with different features.
pub(super) const SELECTION: [&str; 3] = ["--locked", "--workspace", ENABLE_SYSTEM_TESTS];

const PACKAGE: &str = "trunkline.deb";

/// A snapshot of the binaries under test, which a concurrent `cargo build` cannot change.
pub(super) struct Build {
    directory: TempDir,
}

impl Build {
    pub(super) fn new() -> Result<Self, Error> {
        process::run(cargo::command().args(["build", "--bins", "--tests"]).args(SELECTION))?;
        let target = cargo::metadata()?.target_directory;
        let directory = TempDir::with_prefix_in("test-run-", &target);
        let build = Self { directory: directory.map_err(Error::file("create a directory in", &target))? };
        for name in ["trunkline", "trunkline-netavark", "trunkline-demo"] {
            build.add(&target.join("debug").join(name), name)?;
        }
        // The shipped CNI plugin has no libc, so both variants are tested.
        build.add(&target.join("debug/trunkline-cni"), "trunkline-cni-std")?;
        build.add(&dist::cni()?, "trunkline-cni")?;
        let page = web::build_into(build.directory.path())?;
        build.add(&deb::build(build.directory.path(), &page, deb::Packing::Fast)?, PACKAGE)?;
        Ok(build)
    }

    /// Returns the path of a file in the snapshot.
    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Returns the environment variables through which tests find the snapshot.
    pub(super) fn env(&self) -> Vec<(String, String)> {
        let paths = [
            ("TRUNKLINE_BIN_DIR", self.directory.path().to_owned()),
            ("TRUNKLINE_BIN", self.path("trunkline")),
            ("TRUNKLINE_CNI_BIN", self.path("trunkline-cni")),
            ("TRUNKLINE_WEB_DIR", self.path("web")),
            ("TRUNKLINE_DEB", self.path(PACKAGE)),
        ];
        paths.map(|(name, path)| (name.to_owned(), path.display().to_string())).into()
    }

    fn add(&self, source: &Path, name: &str) -> Result<(), Error> {
        fs::copy(source, self.path(name)).map(drop).map_err(Error::file("copy", source))
    }
}
