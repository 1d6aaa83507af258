//! Line charts over time, drawn as SVG.

use maud::{Markup, PreEscaped, html};
use plotters::prelude::{
    AreaSeries, BLACK, ChartBuilder, Circle, Color, IntoDrawingArea, LineSeries, RGBColor,
    SVGBackend,
};

use crate::format;

const SIZE: (u32, u32) = (560, 170);
/// As `--series-0` and `--series-1` in the style sheet. Both suit the light and the dark theme.
const COLORS: [RGBColor; 2] = [RGBColor(0x14, 0x9e, 0x94), RGBColor(0xe0, 0x82, 0x2f)];

/// What the values of a chart are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scale {
    Count,
    Bytes,
    Millis,
}

impl Scale {
    fn unit(self) -> fn(f64) -> String {
        match self {
            Self::Count => format::short,
            Self::Bytes => format::bytes,
            Self::Millis => format::millis,
        }
    }
}

/// A named line. A value that is not finite leaves a gap.
pub(crate) type Line = (&'static str, Vec<(i64, f64)>);

/// A chart of one or two lines with the same times, and a legend with their last values.
pub(crate) fn chart(title: &str, scale: Scale, lines: &[Line]) -> Markup {
    let unit = scale.unit();
    let has_values = lines.iter().flat_map(|(_, points)| points).any(|(_, it)| it.is_finite());
    let mut svg = String::new();
    let is_drawn = has_values && draw(&mut svg, scale, lines).is_some();
    html! {
        figure.card.chart {
            figcaption {
                h3 { (title) }
                @for (index, (name, points)) in lines.iter().enumerate() {
                    @let last = points.last().map(|(_, it)| *it).filter(|it| it.is_finite());
                    span class={ "legend series-" (index) } {
                        (name) " " b { (last.map_or_else(|| format::UNKNOWN.to_owned(), unit)) }
                    }
                }
            }
            // The SVG contains only numbers and times.
            @if is_drawn { div role="img" aria-label=(title) { (PreEscaped(svg)) } }
            @else { p.blank { @if scale == Scale::Millis { "No requests in this period" } @else { "Unknown in this period" } } }
        }
    }
}

fn draw(svg: &mut String, scale: Scale, lines: &[Line]) -> Option<()> {
    let (first, last) = (lines.first()?.1.first()?.0, lines.first()?.1.last()?.0);
    let values = lines.iter().flat_map(|(_, points)| points).map(|(_, value)| *value);
    let top = values.filter(|it| it.is_finite()).fold(0.0, f64::max);
    let top = if top > 0.0 { top * 1.15 } else { 4.0 };
    // The labels are round numbers in this unit.
    let units = [1_u32 << 30, 1 << 20, 1 << 10].map(f64::from);
    let factor =
        units.into_iter().find(|unit| scale == Scale::Bytes && top >= *unit).unwrap_or(1.0);
    // Minutes since a whole hour, so that the labels are round times.
    let hour = first - first.rem_euclid(3_600_000);
    let minutes = |ms: i64| ms.saturating_sub(hour) as f64 / 60e3;
    let span = (minutes(last) - minutes(first)).max(1.0);
    let pattern = if span < 6.0 { "%T" } else { "%R" };
    let time = |at: &f64| format::time_as(hour.saturating_add((at * 60e3).round() as i64), pattern);
    let area = SVGBackend::with_string(svg, SIZE).into_drawing_area();
    let mut chart = ChartBuilder::on(&area)
        .margin_top(8)
        .margin_right(26)
        .x_label_area_size(22)
        .y_label_area_size(66)
        .build_cartesian_2d(minutes(last) - span..minutes(last), 0.0..top / factor)
        .ok()?;
    // The style sheet sets the colors of the grid and the labels.
    chart
        .configure_mesh()
        .disable_x_mesh()
        .max_light_lines(0)
        .axis_style(BLACK.mix(0.0))
        .x_labels(7)
        .y_labels(5)
        .x_label_formatter(&time)
        .y_label_formatter(&|value| scale.unit()(value * factor))
        .draw()
        .ok()?;
    for ((_, points), color) in lines.iter().zip(COLORS) {
        for run in points.split(|(_, value)| !value.is_finite()) {
            let run: Vec<_> =
                run.iter().map(|(ms, value)| (minutes(*ms), value / factor)).collect();
            if let [point] = run[..] {
                chart.draw_series([Circle::new(point, 3, color.filled())]).ok()?;
            } else if !run.is_empty() {
                chart.draw_series(AreaSeries::new(run.clone(), 0.0, color.mix(0.1))).ok()?;
                chart.draw_series(LineSeries::new(run, color.stroke_width(2))).ok()?;
            }
        }
    }
    area.present().ok()
}
