//! Locations of the plugin binaries and of the container runtimes' plugin directories.

use std::path::{Path, PathBuf};

use model::Installation;

use super::Args;
use super::item::{Content, Item};
use crate::error::Error;

/// The first directory in netavark's default plugin search path (`netavark_plugin_dirs` in containers-common).
pub(super) const NETAVARK: &str = "/usr/local/libexec/netavark";

/// The remaining directories in netavark's default plugin search path.
const NETAVARK_FALLBACKS: [&str; 3] = ["/usr/libexec/netavark", "/usr/local/lib/netavark", "/usr/lib/netavark"];

/// Drop-in file that adds a plugin directory to Podman's configuration. It replaces the whole search path, so it must
/// repeat the default directories.
const DROP_IN: &str = "/etc/containers/containers.conf.d/50-trunkline.conf";

/// The unit that serves Docker's plugin sockets.
pub(super) const RELAY_UNIT: &str = "trunkline-docker.service";

/// The directories of the units that start at boot and with the daemon. They match the unit's `WantedBy=`.
const WANTS: [&str; 2] = ["/etc/systemd/system/multi-user.target.wants", "/etc/systemd/system/trunkline.service.wants"];

/// Directory that Docker searches for plugin sockets.
const SOCKETS: &str = "/run/docker/plugins";

/// Network driver names registered with netavark.
const DRIVERS: [&str; 3] = ["trunkline-macvlan", "trunkline-ipvlan", "trunkline-overlay"];

/// Root directory of the target system (`--root`).
#[derive(Debug)]
pub(super) struct Root {
    directory: PathBuf,
}

impl Root {
    pub(super) fn new(directory: &Path) -> Result<Self, Error> {
        if directory.is_dir() {
            Ok(Self { directory: directory.into() })
        } else {
            Err(Error::Value {
                what: "--root",
                text: directory.display().to_string(),
                expected: "expected a directory".into(),
            })
        }
    }

    /// Prefixes a path on the target system with the root directory.
    pub(super) fn inside(&self, path: &Path) -> PathBuf {
        self.directory.join(path.strip_prefix("/").unwrap_or(path))
    }

    /// Finds the plugin binary `name` and returns its path on the target system.
    fn find_binary(&self, name: &'static str, args: &Args) -> Result<PathBuf, Error> {
        let candidates = self.binary_directories(args);
        for directory in &candidates {
            let path = directory.join(name);
            if self.inside(&path).is_file() {
                return Ok(path);
            }
        }

        // Uninstalling must work even if the binary has already been deleted.
        if args.uninstall
            && let Some(directory) = candidates.first()
        {
            return Ok(directory.join(name));
        }

        let directories: Vec<_> = candidates.iter().map(|directory| directory.display().to_string()).collect();
        Err(Error::NoPlugin { name, directories: directories.join(" or ") })
    }

    /// Returns the directories to search for plugin binaries.
    fn binary_directories(&self, args: &Args) -> Vec<PathBuf> {
        if let Some(directory) = &args.lib {
            return vec![directory.clone()];
        }
        // With `--root`, search the standard installation directories.
        if self.directory != Path::new("/") {
            return vec!["/usr/lib/trunkline".into(), "/usr/local/lib/trunkline".into()];
        }

        let Ok(program) = std::env::current_exe() else { return Vec::new() };
        let Some(bin) = program.parent() else { return Vec::new() };
        vec![bin.to_owned(), bin.with_file_name("lib").join("trunkline")]
    }

    pub(super) fn cni(&self, args: &Args) -> Result<Vec<Item>, Error> {
        let original = self.find_binary("trunkline-cni", args)?;
        let path = args.cni_bin.join("trunkline-cni");
        // The thick Multus looks for plugins inside its own container, where a symlink into /usr/lib would dangle.
        Ok(vec![Item { path, content: Content::Copy(original), purpose: "CNI plugin" }])
    }

    pub(super) fn podman(&self, args: &Args) -> Result<Vec<Item>, Error> {
        let target = self.find_binary("trunkline-netavark", args)?;
        let mut items = Vec::new();
        for name in DRIVERS {
            items.push(Item {
                path: args.netavark_dir.join(name),
                content: Content::Link(target.clone()),
                purpose: "Podman network driver",
            });
        }

        let known = |directory: &str| args.netavark_dir == Path::new(directory);
        if !known(NETAVARK) && !NETAVARK_FALLBACKS.into_iter().any(known) {
            items.push(Item {
                path: DROP_IN.into(),
                content: Content::Text(drop_in(&args.netavark_dir)),
                purpose: "Podman plugin search path",
            });
        }
        Ok(items)
    }

    /// Returns the symlinks that enable the Docker relay's unit, if it is installed.
    pub(super) fn docker(&self) -> Vec<Item> {
        let mut files = Installation::UNIT_DIRECTORIES.iter().map(|directory| Path::new(directory).join(RELAY_UNIT));
        let Some(file) = files.rfind(|file| self.inside(file).is_file()) else { return Vec::new() };

        let link = |directory| Item {
            path: Path::new(directory).join(RELAY_UNIT),
            content: Content::Link(file.clone()),
            purpose: "Docker plugin",
        };
        WANTS.map(link).into()
    }

    /// Returns whether the Docker relay's unit is installed.
    fn has_units(&self) -> bool {
        !self.docker().is_empty()
    }

    /// Returns whether the running systemd instance manages the Docker relay.
    pub(super) fn has_live_units(&self) -> bool {
        self.directory == Path::new("/") && Path::new("/run/systemd/system").is_dir() && self.has_units()
    }

    /// Returns notes about settings that this command cannot change.
    pub(super) fn advice(&self, args: &Args) -> Vec<String> {
        let mut lines = Vec::new();
        if args.docker && !self.has_units() {
            lines.push(format!("note: without the systemd units, the daemon needs --docker-plugins {SOCKETS}"));
        }
        if args.podman {
            for file in self.conflicting_configs(&args.netavark_dir) {
                let file = file.display();
                let directory = args.netavark_dir.display();
                lines.push(format!(
                    "note: {file} sets netavark_plugin_dirs without {directory}; add the directory to that list"
                ));
            }
        }
        lines
    }

    /// Returns the Podman configuration files that set `netavark_plugin_dirs` without including `directory`.
    fn conflicting_configs(&self, directory: &Path) -> Vec<PathBuf> {
        let etc = Path::new("/etc/containers");
        let drop_ins = etc.join("containers.conf.d");
        let mut files = vec![etc.join("containers.conf")];
        if let Ok(entries) = std::fs::read_dir(self.inside(&drop_ins)) {
            files.extend(entries.flatten().map(|entry| drop_ins.join(entry.file_name())));
        }
        files.sort();

        let quoted = format!("\"{}\"", directory.display());
        let mut conflicts = Vec::new();
        for file in files {
            let text = std::fs::read_to_string(self.inside(&file)).unwrap_or_default();
            let sets_path = text.lines().any(|line| line.trim_start().starts_with("netavark_plugin_dirs"));
            if file != Path::new(DROP_IN) && sets_path && !text.contains(&quoted) {
                conflicts.push(file);
            }
        }
        conflicts
    }
}

fn drop_in(directory: &Path) -> String {
    let own = directory.display().to_string();
    let all = [own.as_str(), NETAVARK].into_iter().chain(NETAVARK_FALLBACKS);
    let list: Vec<String> = all.map(|d| format!("\"{}\"", d.replace('\\', "\\\\").replace('"', "\\\""))).collect();
    format!(
        "# Written by `trunkline install --podman`; `--uninstall` removes it.\n[network]\nnetavark_plugin_dirs = \
         [{}]\n",
        list.join(", ")
    )
}
