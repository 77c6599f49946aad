//! Extracts test steps from a Markdown page. The language of a code block determines how it is tested:
//!
//! - `sh`: a script. Every command must succeed. If it starts with `#!/bin/sh`, it is a file to write instead, whose
//!   second line is a comment that contains its path.
//! - `console`: commands that start with `$ `, each optionally followed by its standard output. In the output, `...`
//!   matches any text, and spacing and hexadecimal IDs may differ. In a command, a word such as `tl1-...` stands for
//!   the latest word of earlier output that starts that way, which a reader would copy and paste.
//! - `yaml`, `toml`, `ini`: a file to write. The first line is a comment that contains its path.
//! - `text`, `mermaid`: a diagram, which must not contain commands.
//!
//! Any other code block is an error. Blocks run on `host1`, unless preceded by a comment such as
//! `<!-- test: on=host1,host2 retry -->`. Use `retry` for a command that depends on something that is still starting.

use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag};
use regex::Regex;

const SHEBANG: &str = "#!/bin/sh\n";

#[derive(Debug, PartialEq)]
pub(super) enum Action {
    Run { script: String, expected: String },
    Write { path: String, content: String },
}

#[derive(Debug)]
pub(super) struct Block {
    pub(super) line: usize,
    pub(super) hosts: Vec<String>,
    pub(super) retry: bool,
    pub(super) actions: Vec<Action>,
}

/// Returns the code blocks of a page, or an error if one of them cannot be tested.
pub(super) fn parse(page: &str) -> Result<Vec<Block>, String> {
    let mut blocks = Vec::new();
    let mut options = String::new();
    let mut events = Parser::new(page).into_offset_iter();
    while let Some((event, range)) = events.next() {
        let line = page[..range.start].matches('\n').count() + 1;
        match event {
            Event::Html(html) if html.contains("<pre") => return Err(format!("{line}: use a fenced code block")),
            Event::Html(html) => {
                if let Some(comment) = html.trim().strip_prefix("<!-- test:") {
                    options = comment.trim_end_matches("-->").to_owned();
                }
            }
            Event::Start(Tag::CodeBlock(CodeBlockKind::Indented)) => {
                return Err(format!("{line}: use a fenced code block"));
            }
            Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(language))) => {
                let mut code = String::new();
                while let Some((Event::Text(text), _)) = events.next() {
                    code.push_str(&text);
                }
                let actions = parse_code(&language, code).map_err(|error| format!("{line}: {error}"))?;
                let mut block = Block { line, hosts: vec!["host1".into()], retry: false, actions };
                for option in std::mem::take(&mut options).split_whitespace() {
                    match option.strip_prefix("on=") {
                        Some(hosts) => block.hosts = hosts.split(',').map(str::to_owned).collect(),
                        None if option == "retry" => block.retry = true,
                        None => return Err(format!("{line}: unknown test option {option}")),
                    }
                }
                blocks.push(block);
            }
            _ => {}
        }
    }
    Ok(blocks)
}

fn parse_code(language: &str, code: String) -> Result<Vec<Action>, String> {
    match language {
        "sh" if !code.starts_with(SHEBANG) => Ok(vec![Action::Run { script: code, expected: String::new() }]),
        "console" => parse_console(&code),
        "sh" | "yaml" | "toml" | "ini" => {
            let comment = code.trim_start_matches(SHEBANG).lines().next();
            let path = comment.and_then(|line| line.strip_prefix("# ")).filter(|path| !path.contains(' '));
            let path = path.ok_or("the first line must be a comment with the file's path")?.to_owned();
            Ok(vec![Action::Write { path, content: code }])
        }
        "text" | "mermaid" => {
            let command = Regex::new(r"(?m)^(\$|apt|apt-get|cargo|curl|docker|podman|sudo|systemctl|trunkline) ");
            if command.unwrap().is_match(&code) {
                return Err("commands must be in an sh or console block".into());
            }
            Ok(Vec::new())
        }
        _ => Err(format!("cannot test a code block with language {language:?}")),
    }
}

fn parse_console(code: &str) -> Result<Vec<Action>, String> {
    let mut actions = Vec::new();
    for line in code.split_inclusive('\n') {
        match (line.strip_prefix("$ "), actions.last_mut()) {
            (Some(command), _) => actions.push(Action::Run { script: command.into(), expected: String::new() }),
            (None, Some(Action::Run { script, .. })) if script.ends_with("\\\n") => script.push_str(line),
            (None, Some(Action::Run { expected, .. })) => expected.push_str(line),
            (None, _) => return Err("a console block must start with `$ `".into()),
        }
    }
    Ok(actions)
}

/// Replaces each word of `script` that ends with `...` by the last word of `printed` with the same beginning.
pub(super) fn complete_abbreviations(script: &str, printed: &str) -> String {
    let abbreviation = Regex::new(r"([^ \n]+)\.\.\.").unwrap();
    let complete = |found: &regex::Captures<'_>| {
        let word = printed.split_whitespace().rfind(|word| word.starts_with(&found[1]));
        word.unwrap_or_else(|| panic!("no earlier command printed {}", &found[0])).to_owned()
    };
    abbreviation.replace_all(script, complete).into_owned()
}

/// Returns whether a command's output matches the page. If the page shows no output, anything matches.
pub(super) fn output_matches(expected: &str, actual: &str) -> bool {
    let id = Regex::new(r"\b[0-9a-f]{12,64}\b").unwrap();
    let normalize = |text: &str| id.replace_all(text, "<id>").split_whitespace().collect::<Vec<_>>().join(" ");
    let parts: Vec<String> = expected.split("...").map(|part| regex::escape(&normalize(part))).collect();
    expected.is_empty() || Regex::new(&format!("^{}$", parts.join(".*"))).unwrap().is_match(&normalize(actual))
}

#[test]
fn untestable_blocks_are_rejected() {
    for page in [
        "    ls\n",
        "<pre>ls</pre>",
        "```\nls\n```",
        "```bash\nls\n```",
        "```text\n$ ls\n```",
        "```console\nls\n```",
        "```yaml\nservices:\n```",
        "<!-- test: skip -->\n```sh\nls\n```",
    ] {
        assert!(parse(page).is_err(), "{page}");
    }
}

#[test]
fn options_apply_only_to_the_next_block() {
    let blocks = parse("<!-- test: on=a,b retry -->\n```console\n$ echo \\\n x\nx\n```\n```sh\nls\n```").unwrap();
    assert_eq!(blocks[0].actions, [Action::Run { script: "echo \\\n x\n".into(), expected: "x\n".into() }]);
    assert_eq!((blocks[0].hosts.join(","), blocks[0].retry), ("a,b".into(), true));
    assert_eq!((blocks[1].hosts.join(","), blocks[1].retry), ("host1".into(), false));
}

#[test]
fn output_must_match_except_for_wildcards_and_ids() {
    assert!(output_matches("a   3e515457effe\n...\nz\n", "a b41c07d29a63\nb\nc\nz\n"));
    assert!(!output_matches("active\n", "inactive\n"));
    assert!(!output_matches("192.168.1.19\n", "192.168.1.190\n"));
    assert!(!output_matches("a\n...\nz\n", "a\nb\n"));
}
