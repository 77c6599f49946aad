//! Checks that the help is complete and that its examples are valid.

use std::collections::BTreeSet;

use clap::FromArgMatches;
use clap::error::{ContextKind, ErrorKind};

use super::*;
use crate::commands::network::create;

/// Returns the arguments of each `trunkline` command in a script, up to any redirection.
fn invocations(script: &str) -> Vec<Vec<String>> {
    let script = script.replace("\\\n", "");
    let split = |line| shlex::split(line).unwrap().into_iter().take_while(|word| word != ">").collect();
    script.lines().filter(|line| line.starts_with("trunkline ")).map(split).collect()
}

fn load_config(toml: &str) -> Result<daemon::Config, daemon::Error> {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, toml).unwrap();
    daemon::Config::load(&daemon::Flags { config: Some(file.path().into()), ..Default::default() }, None, |_| None)
}

#[test]
fn every_command_and_argument_has_help() {
    for (path, command) in all_commands() {
        assert!(command.get_about().is_some(), "{path}");
        for arg in command.get_arguments() {
            assert!(arg.get_help().is_some(), "{path}: {}", arg.get_id());
        }
    }
}

fn help(line: &str) -> String {
    command().try_get_matches_from(line.split(' ')).unwrap_err().to_string()
}

#[test]
fn root_help_lists_each_command_in_one_group() {
    let root = Cli::command();
    let mut defined: Vec<_> = root.get_subcommands().filter(|it| !it.is_hide_set()).map(Command::get_name).collect();
    let mut grouped: Vec<_> = GROUPS.iter().chain(OTHER_GROUPS).flat_map(|(_, names)| *names).copied().collect();
    defined.sort_unstable();
    grouped.sort_unstable();
    assert_eq!(grouped, defined);
    for help in ["trunkline", "trunkline -h", "trunkline --help", "trunkline help"].map(help) {
        let mut described = GROUPS.iter().flat_map(|(_, names)| *names);
        assert!(described.all(|name| help.contains(&format!("\n  {name} "))), "{help}");
        assert!(OTHER_GROUPS.iter().all(|(_, names)| help.contains(&names.join(", "))), "{help}");
        assert!(help.contains("Getting started:\n  expose "), "{help}");
        assert!(!help.contains("\n  man "), "{help}");
    }
}

#[test]
fn network_create_help_has_common_options_and_points_to_all() {
    let short = help("trunkline network create --help");
    let all = help("trunkline network create --help-all");
    let listed = |help: &str| -> BTreeSet<_> {
        model::option::TABLE
            .iter()
            .map(|option| option.key)
            .filter(|key| help.contains(&format!("\n  {key}=")))
            .collect()
    };
    assert_eq!(listed(&short), topics::COMMON_OPTIONS.into());
    assert_eq!(listed(&all).len(), model::option::TABLE.len());
    assert!(short.contains("`trunkline network create --help-all`"), "{short}");
}

#[test]
fn command_summaries_and_arguments_avoid_internal_terms() {
    for (path, command) in all_commands().into_iter().filter(|(path, _)| path != "trunkline daemon") {
        for text in command.get_arguments().filter_map(Arg::get_help).chain(command.get_about()) {
            let text = text.to_string().to_lowercase();
            assert!(["endpoint", "sandbox", "vtep"].iter().all(|term| !text.contains(term)), "{path}: {text}");
        }
    }
}

#[test]
fn every_command_shows_examples_in_long_help() {
    for (path, _) in all_commands().iter().filter(|(_, command)| !command.has_subcommands()) {
        let help = help(&format!("{path} --help"));
        assert!(help.split_once("Examples:").is_some_and(|(_, examples)| examples.contains(path)), "{help}");
    }
}

#[test]
fn examples_parse_and_define_valid_networks() {
    for block in all_commands().iter().flat_map(|(path, _)| sections(path)).flat_map(|section| section.blocks) {
        let Block::Code("sh", script) = block else { continue };
        assert!(script.lines().all(|line| line.len() <= 78), "wraps in an 80-column terminal:\n{script}");
        let invocations = invocations(script);
        assert!(!invocations.is_empty(), "{script}");
        for argv in invocations {
            let matches = command().try_get_matches_from(&argv).unwrap_or_else(|error| panic!("{argv:?}: {error}"));
            if let Some(matches) = matches.subcommand_matches("network").and_then(|m| m.subcommand_matches("create")) {
                let spec = create::Args::from_arg_matches(matches).unwrap().spec().unwrap();
                assert_eq!(spec.resolve().unwrap().warnings, [""; 0], "{argv:?}");
            }
        }
    }
}

/// Returns the `trunkline` commands that the messages in the source files under `path` quote.
fn quoted_commands(path: &std::path::Path) -> Vec<String> {
    if path.is_dir() && !path.ends_with("tests") {
        return path.read_dir().unwrap().flat_map(|entry| quoted_commands(&entry.unwrap().path())).collect();
    }
    if path.extension().is_none_or(|extension| extension != "rs") || path.ends_with("tests.rs") {
        return Vec::new();
    }
    let source = std::fs::read_to_string(path).unwrap();
    let lines: Vec<_> = source.lines().map(str::trim).filter(|line| !line.starts_with("//")).collect();
    let text = lines.join("\n").replace("\\\n", "");
    text.split("`trunkline ").skip(1).map(|rest| format!("trunkline {}", rest.split('`').next().unwrap())).collect()
}

#[test]
fn commands_in_hints_and_advice_parse() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let directories = ["cluster", "core", "engine", "frontends", "platform"];
    let lines: BTreeSet<_> = directories.iter().flat_map(|directory| quoted_commands(&root.join(directory))).collect();
    assert!(lines.contains("trunkline cluster status"), "{lines:?}");
    let is_placeholder = |word: &str| word.contains(|c: char| c == '{' || c.is_ascii_uppercase());
    let is_invalid = |line: &&String| {
        let mut options = line.split(" -o ").skip(1).filter_map(|option| option.split(['=', ' ']).next());
        let is_known = |key| is_placeholder(key) || model::option::TABLE.iter().any(|option| option.key == key);
        let parses = command().try_get_matches_from(line.split(' ')).err().is_none_or(|error| match error.kind() {
            // A message may name a command or a flag without its arguments.
            ErrorKind::MissingRequiredArgument | ErrorKind::DisplayHelp => true,
            ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => true,
            _ => [ContextKind::InvalidValue, ContextKind::InvalidSubcommand].into_iter().any(|kind| {
                error.get(kind).map(ToString::to_string).is_some_and(|word| word.is_empty() || is_placeholder(&word))
            }),
        });
        !parses || !options.all(is_known)
    };
    assert_eq!(lines.iter().filter(is_invalid).collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn every_filter_flag_lists_its_keys() {
    for (path, command) in all_commands() {
        let has_flag = command.get_arguments().any(|arg| arg.get_id() == "filter");
        assert_eq!(sections(&path).iter().any(|section| section.title == "Filter keys"), has_flag, "{path}");
    }
}

#[test]
fn documented_settings_match_the_parser() {
    // Serde's error for an unknown key lists all valid keys.
    let error = load_config("unknown = 1").unwrap_err().to_string();
    let accepted: BTreeSet<_> = error.split_once("expected one of").unwrap().1.split('`').skip(1).step_by(2).collect();
    let entries: Vec<Entry> = settings::daemon_settings().into_iter().flat_map(|(_, entries)| entries).collect();
    let documented: BTreeSet<_> = entries.iter().map(|entry| entry.term.split_once(' ').unwrap().0).collect();
    assert_eq!(documented, accepted);
}

#[test]
fn example_configuration_is_valid() {
    assert!(load_config(settings::EXAMPLE).unwrap().is_shared());
}

#[test]
fn man_pages_include_examples_options_and_settings() {
    let directory = tempfile::tempdir().unwrap();
    man::write_pages(directory.path()).unwrap();
    let read = |name| std::fs::read_to_string(directory.path().join(name)).unwrap();
    let page = read("trunkline-network-create.1");
    assert!(page.contains("\n.SH EXAMPLES\n"), "{page}");
    for option in model::option::TABLE {
        assert!(page.contains(&format!(".TP\n\\fB{}=", option.key)), "{}", option.key);
    }
    let page = read("trunkline.toml.5");
    assert!(page.contains(".TH trunkline.toml 5"), "{page}");
    assert!(page.contains("TRUNKLINE_EGRESS_POOL"), "{page}");
}
