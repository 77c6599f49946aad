//! Renders a demo transcript as the terminal screenshot in the README.

const COLUMNS: usize = 104;
/// The upper bound for the width of a 13 px monospace character, in pixels.
const CHARACTER_WIDTH: usize = 8;
const LINE_HEIGHT: usize = 18;
const PADDING: usize = 16;

/// Returns an SVG image of the lines, wrapped as a terminal would wrap them.
pub(super) fn render(transcript: &[String]) -> String {
    let mut rows = String::new();
    let mut y = PADDING;
    for line in transcript.iter().skip_while(|line| line.is_empty()) {
        if line.is_empty() {
            y += LINE_HEIGHT / 2;
        }
        let characters: Vec<char> = line.chars().collect();
        for row in characters.split(|character| *character == '\n').flat_map(|part| part.chunks(COLUMNS)) {
            y += LINE_HEIGHT;
            let text = String::from_iter(row).replace('&', "&amp;").replace('<', "&lt;");
            rows += &format!("<text x='{PADDING}' y='{y}' fill='{}' xml:space='preserve'>{text}</text>\n", color(line));
        }
    }
    let width = COLUMNS * CHARACTER_WIDTH + 2 * PADDING;
    let height = y + PADDING + LINE_HEIGHT / 2;
    format!(
        "<svg xmlns='http://www.w3.org/2000/svg' width='{width}' height='{height}' viewBox='0 0 {width} {height}'\n\
         font-family='Menlo, Consolas, DejaVu Sans Mono, monospace' font-size='13'>\n\
         <title>Output of cargo xtask demo</title>\n\
         <rect width='100%' height='100%' rx='8' fill='#0d1117'/>\n{rows}</svg>\n"
    )
}

fn color(line: &str) -> &'static str {
    match line.split_whitespace().next() {
        Some("===") => "#79c0ff",
        Some("ok:") => "#56d364",
        Some(prompt) if prompt.ends_with('$') => "#f0f6fc",
        _ => "#9198a1",
    }
}
