//! `trunkline bug-report`.

use std::path::Path;
use std::process::Command;

use model::Installation;

use crate::error::Error;
use crate::output;
use crate::session::Session;

/// The commands whose output is reported. None of them prints a setting, a label or a key.
const COMMANDS: [&[&str]; 12] = [
    &["trunkline", "version"],
    &["uname", "-srvm"],
    &["grep", "^PRETTY_NAME=", "/etc/os-release"],
    &["dockerd", "--version"],
    &["podman", "--version"],
    &["containerd", "--version"],
    &["nft", "--version"],
    &["etcd", "--version"],
    &["trunkline", "status", "--verbose"],
    &["trunkline", "check"],
    &["trunkline", "network", "ls"],
    &["trunkline", "cluster", "status"],
];

/// Prints the report as Markdown. A command that fails or hangs is part of the report, and not an error.
pub(crate) fn run(session: &Session) -> Result<u8, Error> {
    let installation = Installation::detect(Path::exists);
    output::line(&format!("Installation: {installation:?}"))?;

    for words in COMMANDS {
        report_command(session, words)?;
    }
    if let Some(words) = installation.log_command() {
        report_command(session, &words)?;
    }

    output::warn("the report contains names and IP addresses; hint: read it before you share it");
    Ok(0)
}

/// Runs a command and prints its redacted output. Skips a command that is not installed.
fn report_command(session: &Session, words: &[&str]) -> Result<(), Error> {
    let program = if words[0] == "trunkline"
        && let Ok(own) = std::env::current_exe()
    {
        own
    } else {
        words[0].into()
    };
    let mut command = Command::new(program);
    command.args(&words[1..]).env("TRUNKLINE_SOCKET", session.socket());

    let text = match kernel::child::output(&mut command, &[], kernel::child::TIMEOUT) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(()),
        Ok(result) => {
            let status = if result.status.success() { String::new() } else { result.status.to_string() };
            String::from_utf8_lossy(&[result.stdout, result.stderr, status.into()].concat()).into_owned()
        }
        Err(error) => error.to_string(),
    };
    output::line(&format!("\n````console\n$ {}\n{}\n````", words.join(" "), redact(text.trim_end())))?;
    Ok(())
}

/// Replaces the words that could hold a credential. Trunkline logs none, but the log also has other programs' output.
fn redact(text: &str) -> String {
    text.split_inclusive(char::is_whitespace)
        .map(|word| if is_secret(word) { word.replace(word.trim_end(), "REDACTED") } else { word.to_owned() })
        .collect()
}

fn is_secret(word: &str) -> bool {
    let lowercase = word.to_lowercase();
    let assigns_secret = ["password", "token", "secret"]
        .into_iter()
        .any(|name| lowercase.split_once(name).is_some_and(|(_, rest)| rest.contains('=')));
    let has_login = word.split_once("://").is_some_and(|(_, rest)| rest.contains('@'));
    has_login || word.contains("tl1-") || assigns_secret
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_redacted() {
        let text = "join tl1-abc\nstore=etcd://root:pw@db:2379 STORE_PASSWORD=pw  /#token=f0 etcd://db:2379 token";
        assert_eq!(redact(text), "join REDACTED\nREDACTED REDACTED  REDACTED etcd://db:2379 token");
    }
}
