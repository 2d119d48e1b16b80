//! The HTML report: a table of all runs, then plots. The page needs no network.

use std::fmt::Write as _;

use super::over_time::over_the_run;
use super::plot::{bars, escape, figure, histogram};
use super::words::{most_denied, sentence, short};
use super::{denials, value};
use crate::run::RunResult;

const STYLE: &str = include_str!("style.css");

/// Only this many runs have plots. The table has all runs.
const PLOTTED_MAX: usize = 24;
/// Only this many limits of a run have plots.
const LIMITS_MAX: usize = 4;

/// The start of a report's page, up to its heading. It has the style of tables and plots.
#[must_use]
pub fn page_start(title: &str) -> String {
    let title = escape(title);
    format!(
        "<!doctype html><html lang=\"en\"><head><meta charset=\"utf-8\"><meta name=\"viewport\" \
         content=\"width=device-width\"><title>{title}</title><link rel=\"icon\" href=\"data:,\">\
         <style>{STYLE}</style></head><body><h1>{title}</h1>"
    )
}

/// A self-contained HTML page about these runs.
#[must_use]
pub fn html(results: &[RunResult]) -> String {
    let scenarios: Vec<&[RunResult]> = results.chunk_by(|a, b| a.scenario == b.scenario).collect();
    let names: Vec<&str> = scenarios.iter().map(|runs| runs[0].scenario.as_str()).collect();
    let mut out = page_start(&format!("spillgate simulate: {}", names.join(", ")));
    table(&mut out, &scenarios);
    violations(&mut out, results);
    let mut left = PLOTTED_MAX;
    for runs in scenarios {
        let plotted = &runs[..runs.len().min(left)];
        left -= plotted.len();
        if !plotted.is_empty() {
            compared(&mut out, plotted);
            plotted.iter().for_each(|result| run(&mut out, result));
        }
    }
    if results.len() > PLOTTED_MAX {
        let _ = write!(out, "<p class=\"key\">Plots of the first {PLOTTED_MAX} of {} runs.</p>", results.len());
    }
    out.push_str("</body></html>\n");
    out
}

/// Columns of the table: heading, measure, and whether the sentence has the value, too. Narrow windows hide those
/// columns.
const COLUMNS: [(&str, &str, bool); 9] = [
    ("overshoot, tokens", "overshoot", true),
    ("overshoot, % of capacity", "overshoot_percent", true),
    ("denials of keys within their limit", "wrong_refusals", true),
    ("keys denied within their limit", "wrongly_refused_keys", true),
    ("forgotten, tokens", "forgotten", true),
    ("utilisation, %", "utilisation_percent", true),
    ("convergence p99, ms", "convergence_p99_ms", false),
    ("bytes/s per node", "bytes_per_node_second", false),
    ("messages per check", "frames_per_check", false),
];

fn table(out: &mut String, scenarios: &[&[RunResult]]) {
    let heads: String = COLUMNS.iter().map(|(head, ..)| format!("<th>{head}</th>")).collect();
    let columns = COLUMNS.len() + 3;
    let _ = write!(
        out,
        "<div class=\"scroll\"><table><thead><tr><th class=\"words\">what happened</th><th>seed</th>{heads}\
         <th class=\"words\">all denials</th></tr></thead>"
    );
    for runs in scenarios {
        let name = escape(&runs[0].scenario);
        let question = escape(&runs[0].question);
        let _ = write!(
            out,
            "<tbody><tr class=\"scenario\"><th class=\"words\" colspan=\"{columns}\">{name}<small>{question}</small></th></tr>"
        );
        runs.iter().for_each(|result| row(out, result));
        out.push_str("</tbody>");
    }
    out.push_str("</table></div>");
}

fn row(out: &mut String, result: &RunResult) {
    let spread = |name: &str| name.starts_with("convergence") && result.measures.convergence.count == 0;
    let cells = COLUMNS.map(|(head, name, said)| {
        // a strategy that never confirms a grant has no convergence time
        let text = if spread(name) { "–".to_owned() } else { short(value(&result.measures, name)) };
        let class = if said { " class=\"said\"" } else { "" };
        format!("<td{class} data-head=\"{head}\">{text}</td>")
    });
    let words = told(result);
    let denied = escape(&denials(&result.measures));
    let seed = result.seed;
    let cells = cells.concat();
    let _ = write!(
        out,
        "<tr><td class=\"words\">{words}</td><td data-head=\"seed\">{seed}</td>{cells}\
         <td class=\"words small\" data-head=\"all denials\">{denied}</td></tr>"
    );
}

/// The sentence about a run, with the strategy's name in bold.
fn told(result: &RunResult) -> String {
    let sentence = escape(&sentence(result));
    let name = escape(&result.strategy);
    match sentence.strip_prefix(&name) {
        Some(rest) => format!("<b>{name}</b>{rest}"),
        None => sentence,
    }
}

fn violations(out: &mut String, results: &[RunResult]) {
    let mut all = results.iter().flat_map(|r| &r.violations).peekable();
    if all.peek().is_none() {
        return;
    }
    out.push_str("<h2 class=\"bad\">Violations</h2><ul>");
    for violation in all {
        let _ = write!(out, "<li><code>{}</code></li>", escape(&violation.to_string()));
    }
    out.push_str("</ul>");
}

/// Heading, measure, unit and CSS class of each plot.
const COMPARED: [(&str, &str, &str, &str); 4] = [
    ("Overshoot at worst", "overshoot", "tokens", "overbar"),
    ("Denials of keys within their limit", "wrong_refusals", "requests", "overbar"),
    ("Admitted, of what one central bucket would have", "utilisation_percent", "%", "bar"),
    ("Traffic per node", "bytes_per_node_second", "bytes/s", "bar"),
];

/// Plots that compare the runs of one scenario.
fn compared(out: &mut String, runs: &[RunResult]) {
    let name = escape(&runs[0].scenario);
    let _ = write!(out, "<h2>{name}: side by side</h2><div class=\"plots\">");
    let seeds = runs.iter().any(|r| r.seed != runs[0].seed);
    for (heading, name, unit, class) in COMPARED {
        let label = |r: &RunResult| if seeds { format!("{}, {}", r.strategy, r.seed) } else { r.strategy.clone() };
        let values: Vec<(String, f64)> = runs.iter().map(|r| (label(r), value(&r.measures, name))).collect();
        figure(out, heading, "", &bars(heading, unit, class, &values));
    }
    out.push_str("</div>");
}

fn run(out: &mut String, result: &RunResult) {
    let strategy = escape(&result.strategy);
    let scenario = escape(&result.scenario);
    let _ = write!(out, "<h2>{strategy}<small>{scenario}, seed {}</small></h2><p>{}</p>", result.seed, told(result));
    out.extend(most_denied(result).map(|text| format!("<p>{}</p>", escape(&text))));
    out.push_str("<div class=\"plots\">");
    for limit in result.measures.limits.iter().take(LIMITS_MAX) {
        over_the_run(out, result, limit);
    }
    let spread = &result.measures.convergence;
    if spread.count > 0 {
        let median = short(spread.median_ms);
        let p99 = short(spread.p99_ms);
        let max = short(spread.max_ms);
        let key =
            format!("from a grant until all peers confirmed it: median {median} ms, p99 {p99} ms, longest {max} ms");
        figure(out, "Convergence", &key, &histogram("Convergence", "time, ms", "grants", &spread.bars));
    }
    out.push_str("</div>");
}
