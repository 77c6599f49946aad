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

/// Returns the command that recreates a Compose service from any directory.
pub(super) fn command(runtime: Runtime, labels: &BTreeMap<String, String>) -> Option<String> {
    let label = |key| labels.get(key).map(String::as_str);
    let member = Member::of(labels);
    let mut words = vec!["-p", member.project?];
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
    words.extend(["up", "-d", "--force-recreate", member.service?]);

    // An image can set these labels, so they must not reach a shell unchecked.
    let is_plain = words.concat().chars().all(|letter| letter.is_ascii_alphanumeric() || "-_./".contains(letter));
    is_plain.then(|| format!("{runtime} compose {}", words.join(" ")))
}
