//! Man page rendering.

use std::io;
use std::path::Path;

use clap::Command;
use clap_mangen::Man;
use clap_mangen::roff::{Inline, Roff, bold, roman};

use super::{Block, Section, all_commands, sections, settings, text};

const SOURCE: &str = concat!("trunkline ", env!("CARGO_PKG_VERSION"));
const MANUAL: &str = "Trunkline Manual";
/// An empty roff argument. Pages have no date so that builds are reproducible.
const NO_DATE: &str = "\"\"";

/// Writes a section 1 page for every command, and `trunkline.toml.5`.
pub(crate) fn write_pages(directory: &Path) -> io::Result<()> {
    for (path, command) in all_commands() {
        let file = directory.join(format!("{}.1", path.replace(' ', "-")));
        std::fs::write(file, command_page(&path, command)?)?;
    }
    std::fs::write(directory.join("trunkline.toml.5"), configuration_page())
}

fn command_page(path: &str, command: Command) -> io::Result<Vec<u8>> {
    let mut page = Vec::new();
    Man::new(command).date(NO_DATE).source(SOURCE).manual(MANUAL).render(&mut page)?;

    let mut roff = Roff::new();
    for section in &sections(path) {
        render_section(&mut roff, section);
    }
    let related = if path == "trunkline" { "`trunkline.toml`(5)" } else { "`trunkline`(1), `trunkline.toml`(5)" };
    render_section(&mut roff, &see_also(related));
    roff.to_writer(&mut page)?;
    Ok(page)
}

fn configuration_page() -> String {
    let mut roff = Roff::new();
    roff.control("TH", ["trunkline.toml", "5", NO_DATE, SOURCE, MANUAL]);
    roff.control("SH", ["NAME"]).text([roman("trunkline.toml - configuration file for the Trunkline daemon")]);

    for section in &settings::sections() {
        render_section(&mut roff, section);
    }
    render_section(&mut roff, &see_also("`trunkline`(1), `trunkline-daemon`(1), `trunkline-dns`(1)"));
    roff.render()
}

fn see_also(pages: &str) -> Section {
    Section { title: "See also", blocks: vec![text(pages)] }
}

fn render_section(roff: &mut Roff, section: &Section) {
    roff.control("SH", [section.title.to_uppercase().as_str()]);
    for block in &section.blocks {
        match block {
            Block::Text(paragraph) => {
                roff.control("PP", []).text(inlines(paragraph));
            }
            Block::Code(_, source) => {
                roff.control("PP", []).control("EX", []).text([roman(*source)]).control("EE", []);
            }
            Block::List(entries) => {
                for entry in entries {
                    roff.control("TP", []).text([bold(&entry.term)]).text(inlines(&format!("{}.", entry.description)));
                    if !entry.details.is_empty() {
                        roff.control("br", []).text(inlines(&entry.details_text()));
                    }
                }
            }
        }
    }
}

/// Converts inline code to bold text.
fn inlines(prose: &str) -> Vec<Inline> {
    prose.split('`').enumerate().map(|(index, part)| if index % 2 == 0 { roman(part) } else { bold(part) }).collect()
}
