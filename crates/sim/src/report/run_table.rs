//! The HTML report's table, which has a row for each run.

use std::fmt::Write as _;

use super::plot::escape;
use super::words::{sentence, short};
use super::{denials, extent, value};
use crate::run::RunResult;
use crate::scenario::Scenario;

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

pub(super) fn table<'r>(out: &mut String, scenarios: impl Iterator<Item = (&'r Scenario, &'r [&'r RunResult])>) {
    let heads: String = COLUMNS.iter().map(|(head, ..)| format!("<th>{head}</th>")).collect();
    let columns = COLUMNS.len() + 3;
    let _ = write!(
        out,
        "<div class=\"scroll\"><table><thead><tr><th class=\"words\">what happened</th><th>seed</th>{heads}\
         <th class=\"words\">all denials</th></tr></thead>"
    );
    for (scenario, runs) in scenarios {
        let name = escape(&scenario.name);
        let extent = extent::of_all(scenario);
        let _ = write!(
            out,
            "<tbody><tr class=\"scenario\"><th class=\"words\" colspan=\"{columns}\">{name}<small>{extent}</small></th></tr>"
        );
        runs.iter().for_each(|result| row(out, scenario, result));
        out.push_str("</tbody>");
    }
    out.push_str("</table></div>");
}

fn row(out: &mut String, scenario: &Scenario, result: &RunResult) {
    let spread = |name: &str| name.starts_with("convergence") && result.measures.convergence.count == 0;
    // the tokens must be those of the limit whose percentage stands beside them
    let figure = |name: &str| match result.measures.most_exceeded() {
        Some((_, peak)) if name == "overshoot" => peak.tokens,
        _ => value(&result.measures, name),
    };
    let cells = COLUMNS.map(|(head, name, said)| {
        // a strategy that never confirms a grant has no convergence time
        let text = if spread(name) { "–".to_owned() } else { short(figure(name)) };
        let class = if said { " class=\"said\"" } else { "" };
        format!("<td{class} data-head=\"{head}\">{text}</td>")
    });
    let mut words = told(result);
    if scenario.swarm.is_some() {
        words += &format!(" {}", extent::of_run(scenario, result));
    }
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
pub(super) fn told(result: &RunResult) -> String {
    let sentence = escape(&sentence(result));
    let name = escape(&result.strategy);
    match sentence.strip_prefix(&name) {
        Some(rest) => format!("<b>{name}</b>{rest}"),
        None => sentence,
    }
}
