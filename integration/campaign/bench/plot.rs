//! The p99 latency against the offered rate, on logarithmic scales.

use std::fmt::Write;

use super::broker::Kind;
use super::curve::{Curve, ONE_NODE, P99_MS_MAX, THREE_NODES};
use crate::figures::Figures;

const P99_MS_MIN: f64 = 0.1;
const PANEL: (f64, f64) = (390.0, 260.0);
const MARGIN: f64 = 70.0;
const COLOURS: [(Kind, &str); 3] =
    [(Kind::Fsync, "#2a78b5"), (Kind::Kafka, "#777"), (Kind::KafkaSync, "#d9822b")];

/// Where a value lies between two ends of a logarithmic scale, from 0 to 1.
fn share(value: f64, least: f64, most: f64) -> f64 {
    (value.clamp(least, most) / least).ln() / (most / least).ln()
}

/// One panel for each curve that was measured; `None` if there is none.
pub(crate) fn latency(results: &Figures) -> Option<String> {
    let is_measured =
        |curve: &Curve| COLOURS.iter().any(|(kind, _)| !curve.points(results, *kind).is_empty());
    let (mut body, mut left) = (String::new(), MARGIN);
    for curve in [ONE_NODE, THREE_NODES].into_iter().filter(is_measured) {
        body += &panel(results, &curve, left);
        left += PANEL.0 + MARGIN;
    }
    if body.is_empty() {
        return None;
    }
    let has_curve = |(kind, _): &(Kind, &str)| {
        [ONE_NODE, THREE_NODES].iter().any(|curve| !curve.points(results, *kind).is_empty())
    };
    for (at, (kind, colour)) in (0..).zip(COLOURS.into_iter().filter(has_curve)) {
        let x = MARGIN + 160.0 * f64::from(at);
        let _ = writeln!(body, r#"<text x="{x}" y="22" fill="{colour}">■ {}</text>"#, kind.title());
    }
    let (width, height) = (left - MARGIN / 2.0, PANEL.1 + 2.0 * MARGIN - 15.0);
    Some(format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {width} {height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <rect width=\"{width}\" height=\"{height}\" fill=\"#fff\"/>\n{body}</svg>\n"
    ))
}

fn panel(results: &Figures, curve: &Curve, left: f64) -> String {
    let (right, bottom) = (left + PANEL.0, MARGIN + PANEL.1);
    let x = |rate: u32| left + PANEL.0 * share(rate.into(), 5.0, 2000.0);
    let y = |ms: f64| bottom - PANEL.1 * share(ms, P99_MS_MIN, P99_MS_MAX);
    let label = |x: f64, y: f64, anchor: &str, text: &str| {
        format!("<text x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">{text}</text>\n")
    };
    let grid = |path: String| format!("<path d=\"{path}\" stroke=\"#ddd\"/>\n");
    let mut svg = label(left, MARGIN - 14.0, "start", &format!("{}: p99 latency", curve.title));
    svg += &label(left + PANEL.0 / 2.0, bottom + 38.0, "middle", "offered records per second");
    for (ms, text) in
        [(0.1, "0.1 ms"), (1.0, "1 ms"), (10.0, "10 ms"), (100.0, "100 ms"), (1e3, "saturated")]
    {
        svg += &grid(format!("M{left} {:.1}H{right}", y(ms)));
        svg += &label(left - 6.0, y(ms) + 4.0, "end", text);
    }
    for (rate, text) in [(10, "10 k"), (30, "30 k"), (100, "100 k"), (300, "300 k"), (1000, "1 M")]
    {
        svg += &grid(format!("M{:.1} {MARGIN}V{bottom}", x(rate)));
        svg += &label(x(rate), bottom + 18.0, "middle", text);
    }
    for (kind, colour) in COLOURS {
        let point = |(rate, ms)| format!("{:.1},{:.1}", x(rate), y(ms));
        let points: Vec<_> = curve.points(results, kind).into_iter().map(point).collect();
        if points.is_empty() {
            continue;
        }
        let _ = writeln!(
            svg,
            r#"<polyline points="{}" fill="none" stroke="{colour}" stroke-width="2.5"/>"#,
            points.join(" ")
        );
    }
    svg
}
