//! Documentation that clap does not derive from the argument definitions.
//!
//! Examples and topics are written once, as [`Section`]s, and rendered for `--help`, the man pages and the Markdown
//! reference.

mod examples;
pub(crate) mod man;
pub(crate) mod settings;
#[cfg(test)]
mod tests;
pub(crate) mod topics;

use clap::builder::Styles;
use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgMatches, Command, CommandFactory};

use crate::commands::Cli;

/// The commands that `trunkline --help` describes, under their headings. A new user needs only the first group.
const GROUPS: &[(&str, &[&str])] = &[
    ("Getting started", &["expose", "setup", "status", "check", "explain"]),
    ("Everyday commands", &["network", "endpoint", "policy", "stats", "web", "cluster"]),
];

/// The commands that it only names.
const OTHER_GROUPS: &[(&str, &[&str])] = &[
    ("Inspection", &["host", "address", "parent", "peers", "capture", "events"]),
    ("Maintenance", &["install", "store", "gc", "completions", "version", "bug-report"]),
    ("Services", &["daemon", "dns", "docker-relay"]),
    ("No runtime", &["run", "ps", "exec", "logs", "stop", "rm"]),
];

/// Clap cannot put subcommands under headings, so the root command passes its own list as `before-help`.
const ROOT_TEMPLATE: &str = "{about}\n\n{usage-heading} {usage}\n\n{before-help}{options}{after-help}";

/// A titled part of a document.
pub(crate) struct Section {
    pub(crate) title: &'static str,
    pub(crate) blocks: Vec<Block>,
}

/// A unit of content. Backticks in prose mark inline code.
pub(crate) enum Block {
    /// A paragraph.
    Text(String),
    /// A language name and preformatted source text.
    #[cfg_attr(not(test), expect(dead_code, reason = "only the Markdown reference uses the language"))]
    Code(&'static str, &'static str),
    /// A definition list.
    List(Vec<Entry>),
}

/// An item in a definition list.
pub(crate) struct Entry {
    pub(crate) term: String,
    /// The description, without a final period.
    pub(crate) description: String,
    /// Labeled properties, such as the default value.
    pub(crate) details: Vec<(&'static str, String)>,
}

impl Entry {
    pub(crate) fn new(term: impl Into<String>, description: impl Into<String>) -> Self {
        Self { term: term.into(), description: description.into(), details: Vec::new() }
    }

    /// Adds a property if it has a value.
    pub(crate) fn detail(mut self, label: &'static str, value: Option<String>) -> Self {
        if let Some(value) = value {
            self.details.push((label, value));
        }
        self
    }

    /// Describes an argument, including its default value and environment variable.
    ///
    /// The daemon resolves these itself, so its flags declare them as `[env: ...]` and `[default: ...]` in their help.
    pub(crate) fn from_arg(term: impl Into<String>, arg: &Arg) -> Self {
        let mut help = arg.get_help().map(ToString::to_string).unwrap_or_default();
        let default = take_annotation(&mut help, "default").or_else(|| declared_default(arg));
        let variable = take_annotation(&mut help, "env").or_else(|| Some(arg.get_env()?.to_str()?.to_owned()));

        Self::new(term, help.trim_end_matches('.'))
            .detail("Default", default.as_deref().map(literal))
            .detail("Environment", variable.as_deref().map(literal))
    }

    /// Formats the properties as a series of short sentences.
    pub(crate) fn details_text(&self) -> String {
        self.details.iter().map(|(label, value)| format!("{label}: {value}.")).collect::<Vec<_>>().join(" ")
    }
}

/// Returns the default value that clap applies to an argument that takes values.
fn declared_default(arg: &Arg) -> Option<String> {
    if !arg.get_action().takes_values() {
        return None;
    }
    arg.get_default_values().first()?.to_str().map(String::from)
}

/// Removes a trailing `[label: value]` from `help` and returns the value.
fn take_annotation(help: &mut String, label: &str) -> Option<String> {
    let (text, value) = help.strip_suffix(']')?.rsplit_once(&format!(" [{label}: "))?;
    let length = text.len();
    let value = value.to_owned();
    help.truncate(length);
    Some(value)
}

/// Marks a value as inline code, unless it is a descriptive phrase.
pub(crate) fn literal(value: &str) -> String {
    if value.contains(' ') { value.to_owned() } else { format!("`{value}`") }
}

/// Creates a paragraph.
pub(crate) fn text(paragraph: &str) -> Block {
    Block::Text(paragraph.to_owned())
}

/// Returns the topics and examples for a command path, such as `trunkline network ls`.
pub(crate) fn sections(path: &str) -> Vec<Section> {
    let name = path.trim_start_matches("trunkline ");
    let mut sections = topics::for_command(name);
    if let Some(examples) = examples(name) {
        sections.push(examples);
    }
    sections
}

fn examples(name: &str) -> Option<Section> {
    let (_, script) = examples::EXAMPLES.iter().find(|(command, _)| *command == name)?;
    Some(Section { title: "Examples", blocks: vec![Block::Code("sh", script.trim())] })
}

/// Returns every visible command with its path, parents first.
pub(crate) fn all_commands() -> Vec<(String, Command)> {
    fn visit(command: &Command, found: &mut Vec<(String, Command)>) {
        found.push((command.get_bin_name().unwrap_or(command.get_name()).to_owned(), command.clone()));
        for child in command.get_subcommands().filter(|child| !child.is_hide_set()) {
            visit(child, found);
        }
    }

    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let mut found = Vec::new();
    visit(&root, &mut found);
    found
}

/// Builds the command-line parser, with topics and examples appended to each command's `--help`.
pub(crate) fn command() -> Command {
    let root = with_sections(Cli::command().max_term_width(120), "trunkline");
    let mut groups: Vec<_> = GROUPS.iter().map(|(title, names)| command_group(&root, title, names)).collect();
    let others = OTHER_GROUPS.iter().map(|(title, names)| Entry::new(format!("{title}:"), names.join(", "))).collect();
    groups.push(Section { title: "More commands (see `trunkline help COMMAND`)", blocks: vec![Block::List(others)] });
    let list = render(&groups);

    // The short `--help` of `network create` has only the common options. `--help-all` is its long help.
    let mut common = vec![topics::common_options()];
    if let Some(examples) = examples("network create") {
        common.push(examples);
    }
    let common = render(&common);

    let header = *Styles::default().get_header();
    root.help_template(ROOT_TEMPLATE.replace("{options}", &format!("{header}Options:{header:#}\n{{options}}")))
        .before_help(list)
        .mut_subcommand("network", |network| network.mut_subcommand("create", |create| create.after_help(common)))
}

/// Parses the command line, or exits with a usage error.
pub(crate) fn parse() -> ArgMatches {
    command().try_get_matches().unwrap_or_else(|mut error| {
        let typed = std::env::args_os().nth(1).unwrap_or_default();
        match error.kind() {
            ErrorKind::InvalidSubcommand => correct_suggestion(&mut error, &typed.to_string_lossy()),
            ErrorKind::UnknownArgument if typed == "check" => suggest_explain(&mut error),
            _ => {}
        }
        error.exit()
    })
}

/// Replaces the suggestion for an unknown command whose most similar name means something else, or its opposite.
fn correct_suggestion(error: &mut clap::Error, typed: &str) {
    let commands = |names: &[&str]| ContextValue::Strings(names.iter().map(ToString::to_string).collect());
    let (kind, suggestion) = match typed {
        "ls" | "list" => (ContextKind::SuggestedSubcommand, commands(&["network ls", "endpoint ls"])),
        "unexpose" => (ContextKind::SuggestedSubcommand, commands(&["expose --undo"])),
        "uninstall" => {
            let tip = "remove the package, as with `sudo apt purge trunkline`; see \"Uninstall\" in the user guide";
            (ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]))
        }
        _ => return,
    };
    error.remove(ContextKind::SuggestedSubcommand);
    error.insert(kind, suggestion);
}

/// Points a user who has passed a service to `check` to the command that tests one.
fn suggest_explain(error: &mut clap::Error) {
    let Some(service) = error.get(ContextKind::InvalidArg).map(ToString::to_string) else { return };
    if service.starts_with('-') {
        return;
    }

    let url = if service.contains(['.', ':']) { service } else { format!("http://{service}.local") };
    let tip = format!("check always tests all services; to test one by its URL, run `trunkline explain {url}`");
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
}

/// Lists the subcommands `names` under a heading.
fn command_group(root: &Command, title: &'static str, names: &[&str]) -> Section {
    let entries = names
        .iter()
        .filter_map(|name| root.find_subcommand(name))
        .map(|child| Entry::new(child.get_name(), child.get_about().unwrap_or_default().to_string()))
        .collect();
    Section { title, blocks: vec![Block::List(entries)] }
}

fn with_sections(command: Command, path: &str) -> Command {
    let rendered = render(&sections(path));
    let command = if rendered.is_empty() { command } else { command.after_long_help(rendered) };
    command.mut_subcommands(|child| {
        let path = format!("{path} {}", child.get_name());
        with_sections(child, &path)
    })
}

/// Renders sections for the terminal. Line wrapping is left to clap.
fn render(sections: &[Section]) -> String {
    sections.iter().map(render_section).collect::<Vec<_>>().join("\n\n")
}

fn render_section(section: &Section) -> String {
    let body = section.blocks.iter().map(render_block).collect::<Vec<_>>().join("\n\n");
    let header = *Styles::default().get_header();
    format!("{header}{}:{header:#}\n{}", section.title, textwrap::indent(&body, "  "))
}

fn render_block(block: &Block) -> String {
    match block {
        Block::Text(paragraph) => paragraph.clone(),
        Block::Code(_, source) => (*source).to_owned(),
        Block::List(entries) => entries.iter().map(render_entry).collect::<Vec<_>>().join("\n"),
    }
}

fn render_entry(entry: &Entry) -> String {
    let Entry { term, description, details } = entry;
    if details.is_empty() {
        format!("{term:<12} {description}")
    } else {
        format!("{term}\n        {description}.\n        {}", entry.details_text().replace('`', ""))
    }
}
