//! The summary of a scenario's runs: the answer in a sentence, and a narrow table.
//!
//! The answer is about one strategy, and has percentages and times. The table has the counts of all runs.

use spillgate_sim::measure::Measures;
use spillgate_sim::report::words::{grouped, most_denied, percent, when, wrapped};
use spillgate_sim::run::RunResult;
use spillgate_sim::scenario::Scenario;

use crate::cli::terminal_text::{table, whole_tokens};

/// The strategies that come first, and that a summary without a scenario is limited to, with their labels.
const USUAL: [(&str, &str); 5] = [
    ("bounded", "bounded"),
    ("strict", "strict"),
    ("gossip", "gossip"),
    ("central", "central (like Redis)"),
    ("static", "static (limit / nodes)"),
];

pub(super) fn is_usual(strategy: &str) -> bool {
    USUAL.iter().any(|(name, _)| *name == strategy)
}

/// A run in the table.
pub(super) struct Row<'r> {
    pub label: String,
    pub run: &'r RunResult,
}

/// The rows of `runs`, with those of the strategy `first` on top.
pub(super) fn rows<'r>(runs: impl IntoIterator<Item = &'r RunResult>, first: Option<&str>) -> Vec<Row<'r>> {
    let place = |run: &RunResult| USUAL.iter().position(|(name, _)| *name == run.strategy);
    let label = |run: &RunResult| place(run).map_or_else(|| run.strategy.clone(), |place| USUAL[place].1.to_owned());

    let mut rows = Vec::from_iter(runs.into_iter().map(|run| Row { label: label(run), run }));
    rows.sort_by_key(|Row { run, .. }| (Some(run.strategy.as_str()) != first, place(run).unwrap_or(USUAL.len())));
    rows
}

/// What a scenario's runs say, in words. The terminal and the HTML report both show it.
pub(super) struct Summary {
    /// The strategy that the answer is about.
    pub strategy: String,
    /// The answer, in paragraphs.
    pub answer: Vec<String>,
    /// The sentences below the table.
    pub remarks: Vec<String>,
    /// A further run, with other settings. Its `strategy` is its label.
    pub variant: Option<RunResult>,
}

impl Summary {
    /// The summary of a scenario from a file. `None` if it has no runs.
    pub fn of_file(scenario: &Scenario, runs: &[RunResult]) -> Option<Self> {
        let accuracies = Vec::from_iter(scenario.limits.iter().map(|limit| limit.strategy));
        let rows = rows(runs, accuracies.first().copied().flatten());
        let first = rows.first()?.run;

        let answer = if accuracies.iter().all(|accuracy| *accuracy == accuracies[0]) {
            vec![paragraph(&first.scenario, &rows)]
        } else {
            (0..accuracies.len()).map(|index| paragraph_of_limit(scenario, index, runs)).collect()
        };
        Some(Self {
            strategy: first.strategy.clone(),
            answer,
            remarks: Vec::from_iter(most_denied(first).filter(|_| !has_seeds(&rows))),
            variant: None,
        })
    }

    /// The rows of `runs`: those that the answer is about, then the variant, then all others.
    pub fn rows<'r>(&'r self, runs: impl IntoIterator<Item = &'r RunResult>) -> Vec<Row<'r>> {
        let mut rows = rows(runs, Some(&self.strategy));
        if let Some(run) = &self.variant {
            let place = rows.partition_point(|row| row.run.strategy == self.strategy);
            rows.insert(place, Row { label: run.strategy.clone(), run });
        }
        rows
    }

    /// The text for the terminal, with a table of `runs`.
    pub fn text<'r>(&'r self, runs: impl IntoIterator<Item = &'r RunResult>) -> String {
        let answer = String::from_iter(self.answer.iter().map(|paragraph| wrapped("", paragraph)));
        answer + &comparison(&self.rows(runs)) + &indented(&self.remarks)
    }
}

/// What the runs of the first row's strategy say about a `subject`.
fn paragraph(subject: &str, rows: &[Row<'_>]) -> String {
    format!("{subject}: with {}, {}. {}", rows[0].run.strategy, answer(rows), peak(rows)).trim_end().to_owned()
}

/// What the runs with a limit's own accuracy say about that limit alone.
fn paragraph_of_limit(scenario: &Scenario, index: usize, runs: &[RunResult]) -> String {
    let narrowed = |run: &RunResult| {
        let limit = run.measures.limits[index].clone();
        let mut measures = Measures { wrong_refusals: limit.wrong_refusals, ..run.measures.clone() };
        measures.admitted.sum = limit.admitted;
        measures.central.sum = limit.central;
        measures.limits = vec![limit];
        RunResult { measures, ..run.clone() }
    };

    let limit = &scenario.limits[index];
    let runs = Vec::from_iter(runs.iter().map(narrowed));
    paragraph(&format!("{}, limit {}", scenario.name, limit.name()), &rows(&runs, limit.strategy))
}

/// Indented paragraphs, and an empty line if there are any.
pub(super) fn indented(paragraphs: &[String]) -> String {
    let text = String::from_iter(paragraphs.iter().map(|paragraph| wrapped("  ", paragraph)));
    if text.is_empty() { text } else { text + "\n" }
}

/// How the strategy of the first row has done, as a clause. Of several seeds, the worst one counts for each figure.
pub(super) fn answer(rows: &[Row<'_>]) -> String {
    let runs = runs_of_first(rows);
    let worst = |measure: &str, is_worse: fn(&f64, &f64) -> bool| worst_of(&runs, |run| value(run, measure), is_worse);

    let overshoot = match worst("overshoot_percent", f64::gt) {
        (0.0, _) => "no key exceeds the limit".to_owned(),
        (over, seed) => format!("a key exceeds the limit by {} % of its capacity{seed}", percent(over)),
    };
    if !runs.iter().copied().any(has_keys_within_limit) {
        let (used, seed) = worst("utilisation_percent", f64::lt);
        return format!("{overshoot}, and the nodes allow {} % of what one central limiter would{seed}", percent(used));
    }

    match worst("wrong_refusals_percent", f64::gt) {
        (0.0, _) => format!("keys within the limit are never denied, and {overshoot}"),
        (lost, seed) => {
            format!("keys within the limit lose {} % of their requests{seed}, and {overshoot}", percent(lost))
        }
    }
}

/// A sentence and a space to follow the [`answer`]: which limit is exceeded most, and when. Empty if none is.
pub(super) fn peak(rows: &[Row<'_>]) -> String {
    let measures = &most_exceeding(rows).measures;
    let Some((limit, peak)) = measures.most_exceeded() else { return String::new() };

    format!("The excess under {} arises {}. ", limit.name, when(measures, peak))
}

/// The run of the first row's strategy with the highest overshoot in percent. Of equal ones, that is the first.
pub(super) fn most_exceeding<'r>(rows: &[Row<'r>]) -> &'r RunResult {
    let percent = |run: &RunResult| value(run, "overshoot_percent");
    runs_of_first(rows)
        .into_iter()
        .fold(rows[0].run, |worst, run| if percent(run) > percent(worst) { run } else { worst })
}

/// A sentence to follow the [`answer`], about the key within the limit that loses most after a crash. Empty if none is denied.
pub(super) fn worst_key(rows: &[Row<'_>]) -> String {
    match worst_of(&runs_of_first(rows), |run| run.measures.wrong_refusals.worst_key_percent(), f64::gt) {
        (0.0, _) => String::new(),
        (lost, seed) => format!("After the crash, the worst-hit key within the limit loses {} %{seed}.", percent(lost)),
    }
}

/// The runs of the first row's strategy, one for each seed.
pub(super) fn runs_of_first<'r>(rows: &[Row<'r>]) -> Vec<&'r RunResult> {
    rows.iter().filter(|row| row.label == rows[0].label).map(|row| row.run).collect()
}

/// The worst `figure` of `runs`, and words that name its seed if there are several.
fn worst_of(
    runs: &[&RunResult],
    figure: impl Fn(&RunResult) -> f64,
    is_worse: fn(&f64, &f64) -> bool,
) -> (f64, String) {
    let figures = runs.iter().map(|run| (figure(run), run.seed));
    let worst = figures.reduce(|worst, next| if is_worse(&next.0, &worst.0) { next } else { worst });
    let (figure, seed) = worst.unwrap_or_default();
    (figure, if runs.len() > 1 { format!(" (seed {seed}, the worst)") } else { String::new() })
}

/// The scenario's question and the table, between empty lines.
fn comparison(rows: &[Row<'_>]) -> String {
    let RunResult { question, measures, .. } = rows[0].run;
    let mut caption = question.clone();
    if !has_seeds(rows) {
        let [central, offered] = [measures.central.count, measures.offered.count].map(grouped);
        caption += &format!(" One central limiter would allow {central} of {offered} requests.");
    }

    let parts = [wrapped("  ", &caption), figures(rows)];
    parts.iter().filter(|part| !part.is_empty()).fold("\n".to_owned(), |text, part| text + part + "\n")
}

/// The two lines of a heading, and the cell of a row.
type Column = ([&'static str; 2], fn(&Row<'_>) -> String);

fn figures(rows: &[Row<'_>]) -> String {
    let mut columns: Vec<Column> = vec![(["", "strategy"], |row| row.label.clone())];
    if has_seeds(rows) {
        columns.push((["", "seed"], |row| row.run.seed.to_string()));
    }
    columns.push((["requests", "allowed"], |row| grouped(row.run.measures.admitted.count)));
    if rows.iter().any(|row| has_keys_within_limit(row.run)) {
        columns
            .push((["denied although", "within the limit"], |row| grouped(row.run.measures.wrong_refusals.requests)));
    }
    columns.push((["most tokens", "over the limit"], |row| whole_tokens(value(row.run, "overshoot"))));
    columns.push((["p99 wait", "in ms"], |row| format!("{:.1}", row.run.measures.waits.p99_ms)));

    let header = Vec::from_iter(columns.iter().map(|([upper, _], _)| *upper));
    let mut lines = vec![Vec::from_iter(columns.iter().map(|([_, lower], _)| (*lower).to_owned()))];
    lines.extend(rows.iter().map(|row| Vec::from_iter(columns.iter().map(|(_, cell)| cell(row)))));
    table(&header, lines).lines().flat_map(|line| ["  ", line, "\n"]).collect()
}

pub(super) fn has_seeds(rows: &[Row<'_>]) -> bool {
    rows.iter().any(|row| row.run.seed != rows[0].run.seed)
}

fn has_keys_within_limit(run: &RunResult) -> bool {
    run.measures.wrong_refusals.keys_within_limit > 0
}

fn value(run: &RunResult, measure: &str) -> f64 {
    run.measures.value(measure).unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use spillgate_sim::measure::{LimitMeasures, WrongDenials};

    use super::*;

    /// A run under a capacity of 100, in which the keys within the limit send 1000 requests. Only one with 100 is denied.
    fn run(seed: u64, overshoot: f64, denied: u64) -> RunResult {
        let limit = LimitMeasures { overshoot, overshoot_percent: overshoot, ..LimitMeasures::default() };
        let wrong_refusals = WrongDenials {
            requests: denied,
            requests_within_limit: 1000,
            keys: 1,
            keys_within_limit: 10,
            worst_key_refused: denied,
            worst_key_requests: 100,
        };
        RunResult {
            scenario: "mine".to_owned(),
            question: String::new(),
            strategy: "bounded".to_owned(),
            seed,
            hash: String::new(),
            events: 0,
            measures: Measures { limits: vec![limit], wrong_refusals, ..Measures::default() },
            violations: Vec::new(),
            checked: Vec::new(),
        }
    }

    #[test]
    fn the_answer_does_not_hide_a_tiny_overshoot() {
        let said = |overshoot| answer(&rows(&[run(1, overshoot, 0)], None));
        assert_eq!(said(0.0), "keys within the limit are never denied, and no key exceeds the limit");
        assert!(said(0.001).ends_with("a key exceeds the limit by <0.1 % of its capacity"), "{}", said(0.001));
    }

    #[test]
    fn each_figure_of_the_answer_is_that_of_its_worst_seed() {
        assert_eq!(
            answer(&rows(&[run(1, 0.0, 0), run(2, 3.0, 5), run(3, 1.0, 70)], None)),
            "keys within the limit lose 7.0 % of their requests (seed 3, the worst), and a key exceeds the limit by 3.0 % \
             of its capacity (seed 2, the worst)"
        );
    }

    #[test]
    fn the_worst_key_is_that_of_the_worst_seed_and_is_left_out_without_denials() {
        assert_eq!(
            worst_key(&rows(&[run(1, 0.0, 5), run(2, 0.0, 70), run(3, 0.0, 0)], None)),
            "After the crash, the worst-hit key within the limit loses 70 % (seed 2, the worst)."
        );
        assert_eq!(worst_key(&rows(&[run(1, 0.0, 0)], None)), "");
    }
}
