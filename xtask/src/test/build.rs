//! Builds the tests and the binaries and package that they exercise.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use super::Need;
use crate::error::Error;
use crate::scratch::ScratchDir;
use crate::{cargo, deb, web};

const PACKAGE: &str = "trunkline.deb";

/// A snapshot of the products under test, which a concurrent `cargo build` cannot change.
pub(super) struct Build {
    directory: ScratchDir,
}

impl Build {
    /// Creates an empty snapshot.
    pub(super) fn new() -> Result<Self, Error> {
        let target = cargo::metadata()?.target_directory;
        fs::create_dir_all(&target).map_err(Error::file("create", &target))?;
        Ok(Self { directory: ScratchDir::new_in(&target)? })
    }

    /// Builds the products among `needs` and adds them to the snapshot.
    pub(super) fn provide(&self, needs: &BTreeSet<Need>) -> Result<(), Error> {
        if needs.contains(&Need::Binaries) {
            let names = ["trunkline", "trunkline-netavark", "trunkline-demo", "trunkline-cni"];
            let built = cargo::build_like_tests(&names)?;
            for name in names {
                self.add(&built.join(name), name)?;
            }
        }

        // Building the page needs npm, so the package has an empty one unless a test looks at it.
        let page = self.path("web");
        if needs.contains(&Need::WebPage) {
            web::build_into(self.directory.path())?;
        } else {
            fs::create_dir(&page).map_err(Error::file("create", &page))?;
        }
        if needs.contains(&Need::Package) {
            let package = deb::build_in(&self.path("deb"), self.directory.path(), &page, deb::Packing::Fast)?;
            fs::rename(&package, self.path(PACKAGE)).map_err(Error::file("rename", &package))?;
        }
        Ok(())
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
        let copy = self.path(name);
        fs::copy(source, &copy).map_err(Error::file("copy", source))?;
        // The tests also run the programs as other users, and an earlier build may have had a strict umask.
        fs::set_permissions(&copy, fs::Permissions::from_mode(0o755)).map_err(Error::file("change the mode of", &copy))
    }
}
