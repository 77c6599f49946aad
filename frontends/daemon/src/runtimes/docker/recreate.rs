//! Builds the Compose command that `check` and `explain` suggest for a container that a restart cannot repair.

use std::collections::BTreeMap;

use model::Runtime;
use model::compose::Member;

/// The label with a project's files, separated by commas.
const CONFIG_FILES: &str = "com.docker.compose.project.config_files";
/// The label with the files that were passed to `--env-file`.
const ENVIRONMENT_FILES: &str = "com.docker.compose.project.environment_file";
/// The label with the directory to which a project's paths are relative.
const WORKING_DIR: &str = "com.docker.compose.project.working_dir";

/// Returns the command that recreates a Compose service from any directory. Returns `None` for a one-off container
/// or a hook, because the command would replace the service that it belongs to.
pub(super) fn command(runtime: Runtime, labels: &BTreeMap<String, String>) -> Option<String> {
    let label = |key| labels.get(key).map(String::as_str);
    let (project, service) = Member::of(labels).served()?;
    let mut words = vec!["-p", project];
    let files = label(CONFIG_FILES)?;
    let directory = label(WORKING_DIR)?;
    if files.split(',').next()?.rsplit_once('/')?.0 != directory {
        words.extend(["--project-directory", directory]);
    }
    for (flag, list) in [("-f", files), ("--env-file", label(ENVIRONMENT_FILES).unwrap_or_default())] {
        for file in list.split_terminator(',') {
            words.extend([flag, file]);
        }
    }
    words.extend(["up", "-d", "--force-recreate", service]);

    // An image can set these labels, so they must not reach a shell unchecked.
    let is_plain = words.concat().chars().all(|letter| letter.is_ascii_alphanumeric() || "-_./".contains(letter));
    is_plain.then(|| format!("{runtime} compose {}", words.join(" ")))
}

#[cfg(test)]
mod tests {
    use model::compose::{ONE_OFF, PROJECT, SERVICE};

    use super::*;

    #[test]
    fn only_a_replica_is_recreated_with_its_service() {
        let replica = "docker compose -p notes -f /srv/compose.yaml up -d --force-recreate web";
        for (role, expected) in [
            ((ONE_OFF, "False"), Some(replica)),
            ((ONE_OFF, "True"), None),
            (("com.docker.compose.hook", "pre_start"), None),
        ] {
            let labels = [
                (PROJECT, "notes"),
                (SERVICE, "web"),
                (CONFIG_FILES, "/srv/compose.yaml"),
                (WORKING_DIR, "/srv"),
                role,
            ];
            let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
            assert_eq!(command(Runtime::Docker, &labels).as_deref(), expected, "{role:?}");
        }
    }
}
