//! Renders a part of the demo's transcript as the terminal screenshot in the README.

const COLUMNS: usize = 96;
/// The upper bound for the width of a 13 px monospace character, in pixels.
const CHARACTER_WIDTH: usize = 8;
const LINE_HEIGHT: usize = 15;
const PADDING: usize = 14;

/// The background of the picture, and a border that sets it off from a dark page.
const BACKGROUND: &str = "#0d1117";
const BORDER: &str = "#3d444d";

/// Returns an SVG image of the network's `diagram`, and of the first `chapters` of `transcript`.
pub(super) fn render(diagram: &str, transcript: &[String], chapters: usize) -> String {
    let mut lines: Vec<&str> = diagram.lines().collect();
    let mut chapter = 0;
    for line in transcript.iter().filter(|line| !line.is_empty()) {
        let is_heading = line.starts_with("===");
        chapter += usize::from(is_heading);
        if (1..=chapters).contains(&chapter) {
            if is_heading {
                lines.push("");
            }
            lines.push(line);
        }
    }

    let mut rows = String::new();
    let mut y = PADDING / 2;
    let mut command_start = None;
    for line in lines {
        // The virtual machine reports the lines of a long command separately.
        let first_line = command_start.unwrap_or(line);
        command_start = line.ends_with('\\').then_some(first_line);
        let attributes = style(first_line);

        if line.is_empty() {
            y += LINE_HEIGHT / 2;
        }
        // Long lines wrap, as in a terminal.
        let characters: Vec<char> = line.chars().collect();
        for row in characters.split(|character| *character == '\n').flat_map(|part| part.chunks(COLUMNS)) {
            y += LINE_HEIGHT;
            let text = String::from_iter(row).replace('&', "&amp;").replace('<', "&lt;");
            rows += &format!("<text x='{PADDING}' y='{y}' {attributes} xml:space='preserve'>{text}</text>\n");
        }
    }

    let width = COLUMNS * CHARACTER_WIDTH + 2 * PADDING;
    let height = y + PADDING;
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 {width} {height}'\n\
         font-family='Menlo, Consolas, DejaVu Sans Mono, monospace' font-size='13'>\n\
         <title>Part of the output of cargo xtask demo</title>\n\
         <rect width='100%' height='100%' rx='8' fill='{BACKGROUND}' stroke='{BORDER}' stroke-width='2'/>\n\
         {rows}</svg>\n"
    )
}

/// Returns the attributes of a line. The results are what a reader should see first, so they are the brightest.
fn style(line: &str) -> &'static str {
    match line.split_whitespace().next() {
        Some("===") => "fill='#79c0ff' font-weight='bold'",
        Some("ok:") => "fill='#56d364'",
        Some(prompt) if prompt.ends_with('$') => "fill='#b7bfc8'",
        _ => "fill='#ffffff' font-weight='bold'",
    }
}
