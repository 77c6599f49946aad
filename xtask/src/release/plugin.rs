//! Builds the Docker managed plugin, as an archive of the directory that `docker plugin create` takes.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::{Value, json};

use super::{VERSION, archive, notices, read};
use crate::deb::{Contents, Tree};
use crate::error::Error;
use crate::{apt, cargo, process};

/// The Debian release and packages that provide the programs that the daemon runs.
const SUITE: &str = "trixie";
const PACKAGES: [&str; 3] = ["nftables", "iptables", "etcd-server"];

/// The endings of the settings that name paths which the plugin depends on, or a program that it lacks.
const FIXED_SETTINGS: [&str; 4] = ["_CONFIG", "_DIR", "_PLUGINS", "_SOCKET"];

/// Creates the archive in `output`.
pub(super) fn pack(contents: &Contents<'_>, output: &Path) -> Result<(), Error> {
    let architecture = contents.architecture;
    let tree = Tree::new(output.join(format!("trunkline-plugin-{VERSION}-{}", architecture.name())))?;
    let debs = apt::download_closure(SUITE, architecture, &PACKAGES, None)?;
    let mut command = process::command("sh");
    command.arg(cargo::root().join("packaging/plugin/rootfs.sh")).arg(debs.path());
    process::output(command.arg(tree.root().join("rootfs")))?;
    tree.copy(&contents.programs.join("trunkline"), "rootfs/opt/trunkline/bin/trunkline", 0o755)?;
    tree.copy_directory(contents.page, "rootfs/opt/trunkline/share/trunkline/web")?;
    tree.copy(&cargo::root().join("LICENSE"), "rootfs/opt/trunkline/LICENSE", 0o644)?;
    tree.write(&format!("rootfs/opt/trunkline/{}", notices::FILE), contents.notices.unwrap_or_default(), 0o644)?;
    tree.write("config.json", &format!("{:#}\n", config()?), 0o644)?;
    archive(tree, contents.packing)
}

/// Returns the plugin's configuration, with an `env` entry for each setting in the configuration reference.
fn config() -> Result<Value, Error> {
    let mut config: Value = serde_json::from_str(&read("packaging/plugin/config.json")?)
        .map_err(|error| Error::UnexpectedOutput { program: "config.json", reason: error.to_string() })?;
    let reference = read("docs/reference/configuration.md")?;
    let words = reference.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    let is_setting =
        |word: &&str| word.starts_with("TRUNKLINE_") && !FIXED_SETTINGS.iter().any(|it| word.ends_with(it));
    let names: BTreeSet<&str> = words.filter(is_setting).chain(["TRUNKLINE_LOG"]).collect();
    config["env"] = names.into_iter().map(|name| json!({ "name": name, "settable": ["value"] })).collect();
    config["documentation"] = crate::deb::homepage().unwrap_or_default().into();
    Ok(config)
}

#[cfg(test)]
mod tests {
    #[test]
    fn settings_come_from_the_reference() {
        let settings = super::config().unwrap()["env"].to_string();
        assert!(settings.contains("\"TRUNKLINE_ADVERTISE\""));
        assert!(settings.contains("\"TRUNKLINE_DNS_DOMAIN\""));
        assert!(!settings.contains("TRUNKLINE_STATE_DIR"));
    }
}
