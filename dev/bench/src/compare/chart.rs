//! Draws a bar for each row. The scale is logarithmic, so half and twice the speed have the same length.

use std::path::Path;

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::report::{CombinedRow, Row};
use crate::Error;

const WIDTH: u32 = 800;
const ROW_HEIGHT: i32 = 22;
/// The left edge and the width of the area for the bars.
const BARS_LEFT: f64 = 440.0;
const BARS_WIDTH: f64 = 300.0;

/// These colors suit both light and dark pages.
const GRAY: RGBColor = RGBColor(0x78, 0x80, 0x8a);
const FASTER: RGBColor = RGBColor(0x2f, 0x81, 0xf7);
const SLOWER: RGBColor = RGBColor(0xd9, 0x77, 0x06);

/// Writes the chart as an SVG file.
pub(super) fn draw(rows: &[CombinedRow], path: &Path) -> Result<(), Error> {
    let typical: Vec<Row> = rows.iter().map(|row| row.typical.clone()).collect();
    render(&typical, path).map_err(|error| Error::Other(format!("failed to draw {}: {error}", path.display())))
}

fn render(rows: &[Row], path: &Path) -> Result<(), Box<dyn std::error::Error>> {
    let lowest = rows.iter().map(Row::speed).fold(0.5, f64::min).ln();
    let highest = rows.iter().map(Row::speed).fold(2.0, f64::max).ln();
    let scale = BARS_WIDTH / (highest - lowest);
    let parity = (BARS_LEFT - lowest * scale) as i32;
    let height = (rows.len() as i32 + 2) * ROW_HEIGHT;

    let area = SVGBackend::new(path, (WIDTH, height as u32)).into_drawing_area();
    area.draw_text("Trunkline is slower", &font(SLOWER, HPos::Right), (parity - 8, ROW_HEIGHT / 2))?;
    area.draw_text("faster (log scale)", &font(FASTER, HPos::Left), (parity + 8, ROW_HEIGHT / 2))?;

    for (row, line) in rows.iter().zip(2..) {
        let y = line * ROW_HEIGHT;
        let end = parity + (row.speed().ln() * scale) as i32;
        let color = if row.speed() < 1.0 { SLOWER } else { FASTER };
        let label = format!("{} vs. {}", row.task.replace('`', ""), row.alternative);
        area.draw_text(&label, &font(GRAY, HPos::Right), (BARS_LEFT as i32 - 12, y))?;
        area.draw(&Rectangle::new([(parity.min(end), y - 7), (parity.max(end), y + 7)], color.filled()))?;
        area.draw_text(&format!("{:.2}x", row.speed()), &font(color, HPos::Left), (parity.max(end) + 6, y))?;
    }

    area.draw(&PathElement::new([(parity, 0), (parity, height)], GRAY))?;
    Ok(area.present()?)
}

fn font(color: RGBColor, anchor: HPos) -> TextStyle<'static> {
    ("sans-serif", 17).into_font().color(&color).pos(Pos::new(anchor, VPos::Center))
}
