//! Generates the reference pages in `docs/reference`.
//!
//! The tests fail when a committed page is stale. Set `UPDATE_DOCS=1` to rewrite the pages instead.

mod markdown;

use std::path::Path;

use clap::{Arg, ArgAction, Command};
use markdown::Page;
use model::{ErrorCode, FindingCode};

use crate::commands::help;
use crate::commands::help::{Entry, settings, topics};

fn check_or_update(name: &str, page: Page) {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference");
    let path = directory.join(name);
    let expected = page.finish();
    if std::env::var_os("UPDATE_DOCS").is_some_and(|value| value == "1") {
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(&path, &expected).unwrap();
    }

    assert!(
        std::fs::read_to_string(&path).is_ok_and(|committed| committed == expected),
        "docs/reference/{name} is out of date; run `UPDATE_DOCS=1 cargo test --bin trunkline reference`"
    );
}

fn argument(arg: &Arg) -> Entry {
    let list = |items: Vec<String>| (!items.is_empty()).then(|| items.join(", "));
    let short = arg.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let values = if arg.is_hide_possible_values_set() { Vec::new() } else { arg.get_possible_values() };
    let aliases = arg.get_visible_aliases().unwrap_or_default();

    let mut entry = Entry::from_arg(format!("{short}{arg}"), arg)
        .detail("Values", list(values.iter().map(|value| help::literal(value.get_name())).collect()))
        .detail("Alias", list(aliases.iter().map(|alias| format!("`--{alias}`")).collect()));
    if matches!(arg.get_action(), ArgAction::Append) && !arg.is_positional() {
        entry.description.push_str(". Repeatable");
    }
    entry
}

fn add_command(page: &mut Page, path: &str, command: &mut Command) {
    page.heading(path.split(' ').count().max(2), path);
    for paragraph in command.get_long_about().or(command.get_about()).unwrap().to_string().split("\n\n") {
        page.paragraph(&format!("{}.", paragraph.trim_end_matches('.')));
    }
    page.code("text", command.render_usage().to_string().trim_start_matches("Usage: "));
    for alias in command.get_visible_aliases() {
        page.paragraph(&format!("Alias: `{alias}`."));
    }

    if command.has_subcommands() {
        page.label("Commands");
        page.bullets(command.get_subcommands().filter(|child| !child.is_hide_set()).map(|child| {
            let name = child.get_name();
            let about = child.get_about().unwrap();
            format!("[`{name}`](#{}-{name}): {about}.", path.replace(' ', "-"))
        }));
    }

    // Options that every command accepts are listed once, under the root command.
    let is_inherited = |arg: &Arg| path != "trunkline" && (arg.is_global_set() || arg.get_id() == "help");
    for (title, positional) in [("Arguments", true), ("Options", false)] {
        let visible = command.get_arguments().filter(|arg| !arg.is_hide_set() && !is_inherited(arg));
        let entries: Vec<Entry> = visible.filter(|arg| arg.is_positional() == positional).map(argument).collect();
        if !entries.is_empty() {
            page.label(title);
            page.list(&entries);
        }
    }

    add_topics(page, path);
}

/// Adds a command's topics and examples, linking to the topics that are documented elsewhere.
fn add_topics(page: &mut Page, path: &str) {
    let shared = [
        (topics::filtering().title, ""),
        (topics::formatting().title, ""),
        (topics::container_names().title, ""),
        (topics::network_options().title, "network-options.md"),
        (topics::runtime_options().title, "network-options.md"),
    ];

    let mut links = Vec::new();
    for section in help::sections(path) {
        if let Some((title, file)) = shared.iter().find(|(title, _)| *title == section.title) {
            links.push(format!("[{title}]({file}#{})", title.to_lowercase().replace(' ', "-")));
        } else {
            page.label(section.title);
            for block in &section.blocks {
                page.block(block);
            }
        }
    }

    if !links.is_empty() {
        page.label("See also");
        page.bullets(links.into_iter());
    }
}

#[test]
fn cli_page_is_current() {
    let mut page = Page::new("Command-line reference");
    page.paragraph(
        "This information is also available from `trunkline COMMAND --help` and the man pages. Most commands require \
         root. Every command accepts `--socket` and `--help`.",
    );
    for (path, mut command) in help::all_commands() {
        add_command(&mut page, &path, &mut command);
    }
    page.section(&topics::container_names());
    page.section(&topics::filtering());
    page.section(&topics::formatting());
    check_or_update("cli.md", page);
}

#[test]
fn network_options_page_is_current() {
    let mut page = Page::new("Network options");
    page.paragraph(
        "You set options when you create a network; `trunkline network update` changes most of them. The same \
         driver options work with \
         `trunkline network create`, `docker network create`, `podman network create` and Compose's `driver_opts`. \
         Only Docker Compose under Podman [cannot pass them](../guides/podman.md#compose).",
    );
    page.paragraph(
        "In the API and in a CNI configuration, put them in the `options` object with string values, as in \
         `\"options\": {\"dns\": \"true\"}`. The `dns` option is separate from CNI's top-level `dns` key and from the \
         `--dns` flag of Docker and Podman, which specify DNS server addresses.",
    );
    page.section(&topics::network_options());
    page.section(&topics::runtime_options());
    check_or_update("network-options.md", page);
}

#[test]
fn configuration_page_is_current() {
    let mut page = Page::new("Configuration");
    for section in &settings::sections() {
        page.section(section);
    }
    check_or_update("configuration.md", page);
}

#[test]
fn codes_page_is_current() {
    let mut page = Page::new("Error and finding codes");
    page.paragraph(
        "Codes are stable, but messages can change between releases, so scripts should match on codes. A client shows \
         `unknown` if a daemon of a different version sends no code or one that it does not recognize.",
    );

    page.heading(2, "Error codes");
    page.paragraph("The code appears in brackets at the end of an error's first line, and in the API's `code` field.");
    page.bullets(ErrorCode::ALL.iter().map(|code| format!("`{code}`: {} {}", code.summary(), code.fix())));

    page.heading(2, "Finding codes");
    page.paragraph("`trunkline check` shows the code in the CODE column, and in the `code` field of its JSON output.");
    page.bullets(FindingCode::ALL.iter().map(|code| {
        let severity = if code.is_warning() { " (warning)" } else { "" };
        format!("`{code}`{severity}: {} {}", code.summary(), code.fix())
    }));

    page.heading(2, "Causes");
    page.paragraph("`trunkline explain` shows the code in brackets, and in the `cause` field of its JSON output.");
    page.bullets(causes().into_iter());
    check_or_update("codes.md", page);
}

/// Returns a line for each cause of `explain`. The schema has their codes and their doc comments.
fn causes() -> Vec<String> {
    let schema = schemars::schema_for!(explain::Cause);
    let variants = schema.get("oneOf").unwrap().as_array().unwrap();
    let line = |variant: &serde_json::Value| {
        let description = variant["description"].as_str().unwrap().replace('\n', " ");
        format!("`{}`: {description}", variant["const"].as_str().unwrap())
    };
    variants.iter().map(line).collect()
}
