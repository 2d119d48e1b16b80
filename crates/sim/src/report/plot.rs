//! Plots as inline SVG. The page's style sets their colours.

use std::fmt::Write as _;

use super::words::short;

/// The 13 px letters are still legible on a phone of 360 px.
const WIDTH: f64 = 420.0;
const LEFT: f64 = 66.0;
const RIGHT: f64 = 16.0;
const TOP: f64 = 14.0;
/// Lines of text are at least this far apart. Tall fonts like Noto Sans need 1.4 times the size of their letters.
const LINE: f64 = 20.0;
/// Room for the half line that the y axis' zero reaches down, the labels of the x axis, and its unit.
const BOTTOM: f64 = 4.0 + 2.0 * LINE + 8.0;
/// The average width of a letter in the widest common font.
const LETTER: f64 = 8.0;

/// A line of a plot over time, or the outline of an area.
pub struct Line {
    /// Its class in the page's style.
    pub class: &'static str,
    /// Its points, in the units of the axes.
    pub points: Vec<(f64, f64)>,
    /// Whether it is an area.
    pub filled: bool,
}

/// A shaded part of the x axis, and what it means.
pub struct Shade {
    pub(super) from: f64,
    pub(super) until: f64,
    pub(super) label: String,
}

/// Escapes text for use between tags and in attributes.
pub fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&#39;"),
            c => out.push(c),
        }
    }
    out
}

/// Writes a plot below its heading and key, both HTML.
pub fn figure(out: &mut String, heading: &str, key: &str, plot: &str) {
    let _ = write!(out, "<figure><figcaption><h3>{heading}</h3>");
    if !key.is_empty() {
        let _ = write!(out, "<p class=\"key\">{key}</p>");
    }
    let _ = write!(out, "</figcaption>{plot}</figure>");
}

/// The distance between ticks: the first of 1, 2, 5, 10, ... (times a power of ten) that is at least a fifth of `most`.
fn step(most: f64) -> f64 {
    let rough = (most / 5.0).max(1e-6);
    let mut power = 1e-6;
    while power * 10.0 <= rough {
        power *= 10.0;
    }
    [1.0, 2.0, 5.0].into_iter().map(|m| m * power).find(|step| *step >= rough).unwrap_or(power * 10.0)
}

fn ticks(most: f64) -> Vec<f64> {
    let step = step(most);
    (0..=20).map(|n| f64::from(n) * step).take_while(|at| *at <= most * 1.0001).collect()
}

/// The label of a tick, like `0.05`, `2500`, `20k` or `1.5M`.
fn tick_text(tick: f64) -> String {
    let units = [(1e12, 1e12, "T"), (1e9, 1e9, "G"), (1e6, 1e6, "M"), (1e4, 1e3, "k")];
    let (_, unit, letter) = units.into_iter().find(|(least, ..)| tick >= *least).unwrap_or((0.0, 1.0, ""));

    // a multiple of the step has rounding errors, like 0.30000000000000004
    format!("{}{letter}", (tick / unit * 1e6).round() / 1e6)
}

fn open(out: &mut String, height: f64, title: &str) {
    let title = escape(title);
    let _ = write!(
        out,
        "<svg viewBox=\"0 0 {WIDTH} {height}\" role=\"img\" aria-label=\"{title}\" class=\"plot\"><title>{title}</title>"
    );
}

/// A plot over time, in seconds.
pub(super) fn over_time(title: &str, unit: &str, end: f64, lines: &[Line], shades: &[Shade]) -> String {
    curves(title, ("time, s", unit), end, lines, shades)
}

/// A plot of lines from 0 to `end`. `along` is the unit of the x axis.
pub fn curves(title: &str, (along, unit): (&str, &str), end: f64, lines: &[Line], shades: &[Shade]) -> String {
    curves_along(title, &Axis::numbered(along, end), unit, lines, shades)
}

/// An x axis that begins at 0.
pub struct Axis {
    /// What it measures.
    pub name: String,
    /// Above 0.
    pub end: f64,
    /// The places with a label.
    pub ticks: Vec<(f64, String)>,
}

impl Axis {
    /// An axis with round numbers as labels.
    pub fn numbered(name: &str, end: f64) -> Self {
        let end = if end > 0.0 { end } else { 1.0 };
        Self { name: name.to_owned(), end, ticks: ticks(end).into_iter().map(|tick| (tick, tick_text(tick))).collect() }
    }
}

/// A plot of lines. `unit` is that of the y axis.
pub fn curves_along(title: &str, along: &Axis, unit: &str, lines: &[Line], shades: &[Shade]) -> String {
    let height = 260.0;
    let most = lines.iter().flat_map(|l| &l.points).map(|p| p.1).fold(0.0, f64::max);
    let most = if most > 0.0 { most * 1.08 } else { 1.0 };
    let end = along.end;
    let x = |at: f64| LEFT + (WIDTH - LEFT - RIGHT) * at.clamp(0.0, end) / end;
    let y = |value: f64| height - BOTTOM - (height - TOP - BOTTOM) * value / most;

    let mut out = String::new();
    open(&mut out, height, title);
    for shade in shades {
        let from = x(shade.from);
        let wide = (x(shade.until) - x(shade.from)).max(1.0);
        let tall = height - TOP - BOTTOM;
        let label = escape(&shade.label);
        let _ = write!(
            out,
            "<rect class=\"fault\" x=\"{from:.1}\" y=\"{TOP}\" width=\"{wide:.1}\" height=\"{tall}\"><title>{label}</title></rect>"
        );
    }

    axes(&mut out, height, &along.name, (most, unit), &y);
    for (tick, text) in &along.ticks {
        label(&mut out, height, x(*tick), text);
    }

    for line in lines.iter().filter(|l| !l.points.is_empty()) {
        let points: Vec<String> = line.points.iter().map(|(at, v)| format!("{:.1},{:.1}", x(*at), y(*v))).collect();
        let class = line.class;
        let points = points.join(" ");
        let shape = if line.filled { "polygon" } else { "polyline" };
        let _ = write!(out, "<{shape} class=\"{class}\" points=\"{points}\"/>");
    }

    out.push_str("</svg>");
    out
}

/// Writes text below the x axis, unless it would extend beyond the plot.
fn label(out: &mut String, height: f64, x: f64, text: &str) {
    if x + LETTER * text.len() as f64 / 2.0 > WIDTH {
        return;
    }
    let y = height - BOTTOM + 4.0 + LINE;
    let _ = write!(out, "<text x=\"{x:.1}\" y=\"{y}\" text-anchor=\"middle\">{text}</text>");
}

/// Draws the x axis, the grid, the labels of the y axis, and both units.
fn axes(out: &mut String, height: f64, along: &str, (most, unit): (f64, &str), y: &dyn Fn(f64) -> f64) {
    let base = height - BOTTOM;
    let right = WIDTH - RIGHT;
    for tick in ticks(most) {
        let at = y(tick);
        let text = tick_text(tick);
        let _ = write!(out, "<line class=\"grid\" x1=\"{LEFT}\" x2=\"{right}\" y1=\"{at:.1}\" y2=\"{at:.1}\"/>");
        let _ = write!(out, "<text x=\"{}\" y=\"{:.1}\" text-anchor=\"end\">{text}</text>", LEFT - 6.0, at + 4.0);
    }
    let middle = f64::midpoint(LEFT, right);
    let _ = write!(out, "<text x=\"{middle}\" y=\"{}\" text-anchor=\"middle\">{along}</text>", height - 8.0);
    let across = f64::midpoint(TOP, base);
    let unit = escape(unit);
    let _ = write!(out, "<text transform=\"translate(16 {across}) rotate(-90)\" text-anchor=\"middle\">{unit}</text>");
    let _ = write!(out, "<line class=\"axis\" x1=\"{LEFT}\" x2=\"{right}\" y1=\"{base}\" y2=\"{base}\"/>");
}

/// Horizontal bars, each with its name in front and its value behind.
pub fn bars(title: &str, unit: &str, class: &str, values: &[(String, f64)]) -> String {
    const NAME_MAX: usize = 26;
    let letters = |texts: &mut dyn Iterator<Item = usize>| LETTER * texts.max().unwrap_or(0) as f64 + 8.0;
    let row = 26.0;
    let left = letters(&mut values.iter().map(|(name, _)| name.chars().count().min(NAME_MAX)));
    let right = letters(&mut values.iter().map(|(_, value)| short(*value).len() + 1 + unit.len()));
    let height = row * values.len() as f64 + 8.0;
    let most = values.iter().map(|v| v.1).fold(0.0, f64::max);

    let mut out = String::new();
    open(&mut out, height, title);
    for (place, (name, value)) in values.iter().enumerate() {
        let top = row * place as f64 + 4.0;
        let long = if most > 0.0 { (WIDTH - left - right) * value / most } else { 0.0 };
        let name: String = name.chars().take(NAME_MAX).collect();
        let name = escape(&name);
        let text = short(*value);
        let line = top + 16.0;
        let _ = write!(out, "<text x=\"{}\" y=\"{line}\" text-anchor=\"end\">{name}</text>", left - 8.0);
        let _ = write!(
            out,
            "<rect class=\"{class}\" x=\"{left}\" y=\"{top}\" width=\"{:.1}\" height=\"20\"/>",
            long.max(1.0)
        );
        let _ = write!(out, "<text x=\"{:.1}\" y=\"{line}\">{text} {unit}</text>", left + long + 8.0);
    }

    out.push_str("</svg>");
    out
}

/// Vertical bars. `counts` has the upper end of each bar's range, and how many values are in it.
pub(super) fn histogram(title: &str, along: &str, across: &str, counts: &[(f64, u64)]) -> String {
    let height = 200.0;
    let most = counts.iter().map(|c| c.1 as f64).fold(1.0, f64::max) * 1.08;
    let wide = (WIDTH - LEFT - RIGHT) / counts.len().max(1) as f64;
    let y = |value: f64| height - BOTTOM - (height - TOP - BOTTOM) * value / most;

    let mut out = String::new();
    open(&mut out, height, title);
    axes(&mut out, height, along, (most, across), &y);

    let longest = counts.iter().map(|c| short(c.0).len() + 1).max().unwrap_or(1);
    let every = ((LETTER * longest as f64 / wide).ceil() as usize).max(1);
    for (place, (upper, count)) in counts.iter().enumerate() {
        let left = LEFT + wide * place as f64;
        let top = y(*count as f64);
        let tall = (height - BOTTOM - top).max(1.0);
        let text = short(*upper);
        let _ = write!(
            out,
            "<rect class=\"bar\" x=\"{:.1}\" y=\"{top:.1}\" width=\"{:.1}\" height=\"{tall:.1}\"><title>{count} up to {text} ms</title></rect>",
            left + 1.0,
            (wide - 2.0).max(1.0)
        );
        if place % every == 0 {
            label(&mut out, height, left + wide / 2.0, &text);
        }
    }

    out.push_str("</svg>");
    out
}
