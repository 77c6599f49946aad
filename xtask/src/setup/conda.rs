//! Programs that Debian does not package, or only in an old version. They are unpacked into the cache from conda-forge.
//!
//! The programs need only glibc and libgcc, so no conda client or environment is required.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use super::packages;
use crate::error::Error;
use crate::scratch::ScratchDir;
use crate::{apt, process, progress};

const CHANNEL: &str = "https://conda.anaconda.org/conda-forge/linux-64";

/// The file that lists the unpacked packages. A changed list triggers a new download.
const LIST: &str = "packages";

struct Package {
    /// The file name without `.conda`, as `NAME-VERSION-BUILD`.
    name: &'static str,
    sha256: &'static str,
    programs: &'static [&'static str],
}

/// Packages whose programs share a directory in the cache.
pub(crate) struct Bundle {
    directory: &'static str,
    packages: &'static [Package],
}

pub(crate) const ACTIONLINT: Bundle = Bundle {
    directory: "actionlint",
    packages: &[Package {
        name: "actionlint-1.7.12-h8bc977c_0",
        sha256: "1fff5ee0d83045ef90104ca83f52b4c44feb4ab2036fc7903fe9733f50721209",
        programs: &["actionlint"],
    }],
};

pub(super) const NEXTEST: Bundle = Bundle {
    directory: "cargo-nextest",
    packages: &[Package {
        name: "cargo-nextest-0.9.132-hb17b654_0",
        sha256: "a77214b86490ccf69d3f3fe90cdd25fb537d9b55a717b9ba86cc1b7ade0e45a1",
        programs: &["cargo-nextest"],
    }],
};

pub(super) const DENY: Bundle = Bundle {
    directory: "cargo-deny",
    packages: &[Package {
        name: "cargo-deny-0.19.0-hb17b654_0",
        sha256: "2fde7b941f0dbffabd1bbf73bd28bc7f68b122b3aa096fb8da26feca76000ce8",
        programs: &["cargo-deny"],
    }],
};

pub(super) const MDBOOK: Bundle = Bundle {
    directory: "mdbook",
    packages: &[Package {
        name: "mdbook-0.5.2-hb17b654_0",
        sha256: "2657d098213214b835a905e8fadb4e07420e74743462e3fa8951c5b7cc6e1947",
        programs: &["mdbook"],
    }],
};

/// Docker Compose, which few users take from Debian. The tests locate the directory by name.
const COMPOSE: Bundle = Bundle {
    directory: "compose",
    packages: &[Package {
        name: "docker-compose-5.5.1-hfc2019e_0",
        sha256: "3e0d851dd1a79de75ae7b07d4821179dac2724d870a76b207a6832670bec1bc0",
        programs: &["docker-compose"],
    }],
};

/// Nomad and Kubernetes. The tests locate the directory by name.
pub(crate) const ORCHESTRATORS: Bundle = Bundle { directory: "orchestrators", packages: &ORCHESTRATOR_PACKAGES };

const ORCHESTRATOR_PACKAGES: [Package; 4] = [
    Package {
        name: "nomad-1.11.3-h7c397b8_0",
        sha256: "c74ba7ce3b5a9c420276cadcc49cd996f628b513d950450cf798ddc1852f7dc1",
        programs: &["nomad"],
    },
    Package {
        name: "kubernetes-server-1.34.3-h6950dcc_0",
        sha256: "631a0431adb3dde7c9599b4dc0f8b8b2c53d2c7bb3b1dc558f66adef0024c907",
        programs: &["kube-apiserver", "kube-controller-manager", "kube-scheduler"],
    },
    Package {
        name: "kubernetes-node-1.34.3-h6950dcc_0",
        sha256: "d1f62e267993e810823d9feecd9937b0295115d285a703e345630a9df4131c16",
        programs: &["kubelet"],
    },
    Package {
        name: "kubernetes-client-1.34.3-h6950dcc_0",
        sha256: "1d64241b9bc5bd6513094543b98e19ce80918b9df392cee6e001aebaafadcc8e",
        programs: &["kubectl"],
    },
];

/// Returns whether the pinned packages run on this machine.
pub(crate) fn is_supported() -> bool {
    cfg!(target_arch = "x86_64")
}

/// Downloads the current Compose. Where that does not run, the test machines keep Debian's.
pub(crate) fn install_compose() -> Result<(), Error> {
    if is_supported() { COMPOSE.install().map(drop) } else { Ok(()) }
}

impl Bundle {
    /// Downloads and unpacks the packages unless they are cached, and returns the directory of their programs.
    pub(crate) fn install(&self) -> Result<PathBuf, Error> {
        let cache = apt::cache()?;
        let destination = cache.join(self.directory);
        let lock = File::create(cache.join("lock")).map_err(Error::file("create", cache.join("lock")))?;
        lock.lock().map_err(Error::file("lock", cache.join("lock")))?;
        let list = Vec::from_iter(self.packages.iter().map(|package| package.name)).join(" ");
        if fs::read_to_string(destination.join(LIST)).is_ok_and(|cached| cached == list) {
            return Ok(destination);
        }
        packages::install(&[packages::CONDA])?;
        let scratch = ScratchDir::new_in(&cache)?;
        for package in self.packages {
            progress::phase(&format!("Downloading {}", package.name), || package.unpack(scratch.path()))?;
        }
        let programs = scratch.path().join("bin");
        fs::write(programs.join(LIST), list).map_err(Error::file("write", programs.join(LIST)))?;
        if destination.exists() {
            fs::remove_dir_all(&destination).map_err(Error::file("remove", &destination))?;
        }
        fs::rename(programs, &destination).map_err(Error::file("create", &destination))?;
        Ok(destination)
    }
}

impl Package {
    /// Downloads and verifies the package, and extracts its programs into `directory/bin`.
    fn unpack(&self, directory: &Path) -> Result<(), Error> {
        let run = |program, args: &[&str]| process::output(process::command(program).args(args).current_dir(directory));
        let file = format!("{}.conda", self.name);
        let url = format!("{CHANNEL}/{file}");
        let limits = ["--retry", "3", "--connect-timeout", "15", "--speed-time", "30"];
        let download = ["--fail", "--silent", "--show-error", "--location", "--output", &file, &url];
        run("curl", &[limits.as_slice(), &download].concat())?;
        let checksum = run("sha256sum", &[&file])?;
        let found = checksum.split_whitespace().next().unwrap_or_default();
        if found != self.sha256 {
            let reason = format!("{url} has the checksum {found} instead of {}", self.sha256);
            return Err(Error::UnexpectedOutput { program: "sha256sum", reason });
        }
        // A .conda file is a ZIP archive that holds the installed files in a tar archive.
        let archive = format!("pkg-{}.tar.zst", self.name);
        run("unzip", &["-q", &file, &archive])?;
        let mut tar = process::command("tar");
        tar.args(["--zstd", "--no-same-owner", "-xf", &archive]).current_dir(directory);
        process::output(tar.args(self.programs.iter().map(|program| format!("bin/{program}")))).map(drop)
    }
}
