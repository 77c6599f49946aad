//! Markdown output that reads well both as source and in mdBook.

use crate::commands::help::{Block, Entry, Section};

const WIDTH: usize = 120;
/// Replaces spaces in inline code while a paragraph is wrapped.
const NO_BREAK_SPACE: &str = "\u{a0}";

/// A Markdown document under construction.
pub(super) struct Page(Vec<String>);

impl Page {
    pub(super) fn new(title: &str) -> Self {
        let notice = "<!-- Generated file. To update it: UPDATE_DOCS=1 cargo test --bin trunkline reference -->";
        Self(vec![format!("# {title}"), notice.to_owned()])
    }

    pub(super) fn heading(&mut self, level: usize, title: &str) {
        self.0.push(format!("{} {title}", "#".repeat(level)));
    }

    /// Adds a bold label that stays out of the table of contents.
    pub(super) fn label(&mut self, title: &str) {
        self.0.push(format!("**{title}:**"));
    }

    pub(super) fn paragraph(&mut self, prose: &str) {
        self.0.push(wrap(prose, "", ""));
    }

    pub(super) fn code(&mut self, language: &str, source: &str) {
        self.0.push(format!("```{language}\n{source}\n```"));
    }

    pub(super) fn bullets(&mut self, items: impl Iterator<Item = String>) {
        self.0.push(items.map(|item| wrap(&item, "- ", "  ")).collect::<Vec<_>>().join("\n"));
    }

    /// Adds a compact list with one bullet per entry.
    pub(super) fn list(&mut self, entries: &[Entry]) {
        self.bullets(entries.iter().map(|e| format!("`{}`: {}. {}", e.term, e.description, e.details_text())));
    }

    pub(super) fn block(&mut self, block: &Block) {
        match block {
            Block::Text(prose) => self.paragraph(prose),
            Block::Code(language, source) => self.code(language, source),
            Block::List(entries) => self.list(entries),
        }
    }

    /// Adds a top-level section in which each list entry has a heading that other pages can link to.
    pub(super) fn section(&mut self, section: &Section) {
        self.heading(2, section.title);
        for block in &section.blocks {
            match block {
                Block::List(entries) => {
                    for entry in entries {
                        self.definition(entry);
                    }
                }
                _ => self.block(block),
            }
        }
    }

    fn definition(&mut self, entry: &Entry) {
        self.heading(3, &format!("`{}`", entry.term.split([' ', '=']).next().unwrap()));
        self.paragraph(&format!("{}.", entry.description));
        let details = entry.details.iter().map(|(label, value)| format!("{label}: {value}"));
        self.bullets(std::iter::once(format!("Syntax: `{}`", entry.term)).chain(details));
    }

    pub(super) fn finish(self) -> String {
        self.0.join("\n\n") + "\n"
    }
}

/// Escapes and wraps prose without splitting inline code.
fn wrap(prose: &str, first_indent: &str, indent: &str) -> String {
    let mut parts = Vec::new();
    for (index, part) in prose.trim().split('`').enumerate() {
        let is_code = index % 2 == 1;
        if is_code {
            parts.push(part.replace(' ', NO_BREAK_SPACE));
        } else {
            // Unless it is escaped, mdBook turns the `--` of a flag into a dash.
            parts.push(part.replace('<', "\\<").replace('*', "\\*").replace(" --", " \\-\\-"));
        }
    }
    let escaped = parts.join("`");

    let options = textwrap::Options::new(WIDTH)
        .initial_indent(first_indent)
        .subsequent_indent(indent)
        .break_words(false)
        .word_separator(textwrap::WordSeparator::AsciiSpace)
        .word_splitter(textwrap::WordSplitter::NoHyphenation)
        .wrap_algorithm(textwrap::WrapAlgorithm::FirstFit);
    textwrap::fill(&escaped, options).replace(NO_BREAK_SPACE, " ")
}

#[test]
fn wrap_escapes_prose_and_preserves_inline_code() {
    assert_eq!(wrap("<A> `<B> *`", "", ""), "\\<A> `<B> *`");
    let long = "x".repeat(WIDTH - 8);
    assert_eq!(wrap(&format!("{long} `a b c d`"), "- ", "  "), format!("- {long}\n  `a b c d`"));
}
