//! The output of the demonstration: an introduction, the meaning of the columns, and a row per second.

use std::time::Duration;

use spillgate_core::limit::{Accuracy, Algorithm, Limit, OnPartition, RuleSpec};
use spillgate_core::time::Nanos;

use super::measure::{Measure, Verdict};
use super::nodes::node_name;
use super::{Plan, load};

/// How many nodes have a column of their own, so that the table fits a terminal. The others share one column.
pub(super) const COLUMNS_MAX: usize = 8;
/// With a burst of fewer tokens per node, `bounded` may exceed the limit by one token per peer instead of by a
/// percentage.
const SMALL: u64 = 5;
/// A limit that takes this long to refill is exceeded only by the percentage.
const SLOW: Nanos = Nanos::from_secs(60);

pub(super) fn introduction(plan: &Plan) -> String {
    let Plan { nodes, rate, burst, accuracy, load, .. } = plan;
    let offered = plan.offered_per_second();
    let offered = if offered > load * rate.per_second() { format!("{offered:.0}/s") } else { format!("{load} x that") };
    let share = 100.0 * load::shares(*nodes)[0];
    let first = node_name(0);
    let setting = plan.on_partition.map(|choice| format!(", on_partition = {:?}", choice.as_str())).unwrap_or_default();
    let mut text = format!(
        "{nodes} nodes share {rate} (burst {burst}, accuracy {accuracy}{setting}).\n{offered} is offered over HTTP, {share:.0} % of it to node {first}."
    );

    let Some(limit) = limit(plan) else { return text };
    let peers = *nodes as u64 - 1;
    if *accuracy == "bounded" && peers > 0 && *burst < SMALL * (peers + 1) && limit.rule().window() < SLOW {
        text += &format!(
            "\n\nA burst of fewer than {SMALL} tokens a node may be exceeded by one token for each other node, here \
             {peers}. --accuracy strict exceeds none."
        );
    }

    let on_partition = limit.rule().on_partition(None);
    if plan.crash && *accuracy != "gossip" && on_partition == OnPartition::Share {
        text += "\n\nA killed node's share stays unused. When it is back, the nodes can grant those tokens, up to the burst.";
    } else if plan.crash && on_partition == OnPartition::Continue {
        text += "\n\nThe others take over a killed node's share within three seconds.";
    }
    text
}

/// The limit as far as its window and its `on_partition` go. `None` if the nodes will reject it.
fn limit(plan: &Plan) -> Option<Limit> {
    let mut spec = RuleSpec { burst: Some(plan.burst), ..RuleSpec::new(Algorithm::TokenBucket, plan.rate) };
    if plan.accuracy == "strict" {
        spec.accuracy = Accuracy::Strict;
    }
    if let Some(choice) = plan.on_partition {
        spec.choose_on_partition(choice);
    }
    Limit::new("demo", spec, &[]).ok()
}

/// Explains the columns, one per line.
pub(super) fn legend(plan: &Plan) -> String {
    let last = node_name(plan.nodes.min(COLUMNS_MAX) - 1);
    let names = if plan.nodes > 1 { format!("{} to {last}", node_name(0)) } else { last };
    let lines = [
        ("s", "seconds since the start"),
        (&names, "requests that each node allowed in that second"),
        ("total", "requests that all nodes allowed in that second"),
        ("limit", "the most that the limit allowed then: its rate, and the tokens left from before"),
    ];
    lines.map(|(column, meaning)| format!("  {column:<7} {meaning}\n")).concat()
}

pub(super) fn header(plan: &Plan) -> String {
    let mut text = format!("{:>4} ", "s");
    for node in 0..plan.nodes.min(COLUMNS_MAX) {
        text += &format!("{:>8} ", node_name(node));
    }
    if plan.nodes > COLUMNS_MAX {
        text += &format!("{:>8} ", "others");
    }
    text + &format!("{:>8} {:>8}", "total", "limit")
}

/// The state between two rows.
pub(super) struct Mark {
    at: Duration,
    /// What each node has allowed so far.
    admitted: Vec<u64>,
    /// The tokens that are left of the limit.
    left: f64,
}

impl Mark {
    pub(super) fn of(measure: &Measure, at: Duration) -> Self {
        Self { at, admitted: measure.admitted_by_node().to_vec(), left: measure.left(at) }
    }
}

/// The row for one second.
pub(super) fn row(plan: &Plan, second: u64, before: &Mark, after: &Mark) -> String {
    let admitted: Vec<u64> = after.admitted.iter().zip(&before.admitted).map(|(now, then)| now - then).collect();
    let mut text = format!("{second:>4} ");
    for n in admitted.iter().take(COLUMNS_MAX) {
        text += &format!("{n:>8} ");
    }
    if plan.nodes > COLUMNS_MAX {
        text += &format!("{:>8} ", admitted[COLUMNS_MAX..].iter().sum::<u64>());
    }

    let total: u64 = admitted.iter().sum();
    let limit = before.left + plan.rate.per_second() * after.at.saturating_sub(before.at).as_secs_f64();
    // a rate below one token per second would otherwise be shown as 0
    let digits = usize::from(plan.rate.per_second() < 10.0);
    text += &format!("{total:>8} {limit:>8.digits$}");

    let beyond = total as f64 - limit;
    if beyond >= 0.5 {
        text += &format!("   {beyond:.digits$} beyond the limit");
    }
    text
}

/// The last line, with both errors of the cluster.
pub(super) fn conclusion(plan: &Plan, verdict: Verdict) -> String {
    let Verdict { offered, admitted, overshoot, unused, utilisation } = verdict;
    let digits = usize::from(overshoot < 10.0);
    format!(
        "allowed {admitted} of {offered}; beyond the limit at worst: {overshoot:.digits$} ({:.2} % of the burst); left unused: {unused} ({:.1} %)",
        100.0 * overshoot / plan.burst as f64,
        100.0 * (1.0 - utilisation).max(0.0)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::demo::measure::Sample;

    fn plan(rate: &str, nodes: usize, load: f64) -> Plan {
        let rate: spillgate_core::rate::Rate = rate.parse().unwrap();
        let run_for = Duration::from_secs(10);
        Plan {
            nodes,
            rate,
            burst: rate.tokens(),
            accuracy: "bounded",
            on_partition: None,
            load,
            run_for,
            crash: false,
            stay: false,
        }
    }

    #[test]
    fn every_column_is_explained() {
        for nodes in [1, 3, 20] {
            let plan = plan("1000/s", nodes, 3.0);
            let (legend, header) = (legend(&plan), header(&plan));
            for column in header.split_whitespace().filter(|c| c.len() > 1 && *c != "others") {
                assert!(legend.lines().any(|line| line.trim_start().starts_with(column)), "{column}: {legend}");
            }
        }
    }

    #[test]
    fn the_limit_of_a_row_includes_the_tokens_left_from_before() {
        let plan = plan("100/s", 1, 3.0);
        let mut measure = Measure::new(plan.rate, plan.burst, 1);
        let at = Duration::from_secs(1);
        (0..70).for_each(|_| measure.take(Sample { node: 0, sent: at, answered: at, allowed: true }));

        let row = row(&plan, 2, &Mark::of(&measure, at), &Mark::of(&measure, 2 * at));
        assert_eq!(Vec::from_iter(row.split_whitespace()), ["2", "0", "0", "130"]);
    }

    #[test]
    fn a_row_names_its_overshoot() {
        let plan = plan("100/s", 1, 3.0);
        let mut measure = Measure::new(plan.rate, plan.burst, 1);
        let before = Mark::of(&measure, Duration::ZERO);
        let at = Duration::from_secs(1);
        (0..207).for_each(|_| measure.take(Sample { node: 0, sent: at, answered: at, allowed: true }));

        let row = row(&plan, 1, &before, &Mark::of(&measure, at));
        assert!(row.ends_with("207      200   7 beyond the limit"), "{row}");
    }

    #[test]
    fn the_load_exceeds_the_burst_of_a_slow_limit_within_a_second() {
        for (rate, load, offered, said) in [
            ("1000/s", 3.0, 3000.0, "3 x that is offered"),
            ("5/s", 3.0, 15.0, "3 x that is offered"),
            ("60/m", 3.0, 180.0, "180/s is offered"),
            ("10k/d", 2.0, 200.0, "200/s is offered"),
            ("60/m", 0.5, 0.5, "0.5 x that is offered"),
        ] {
            let plan = plan(rate, 3, load);
            assert!((plan.offered_per_second() - offered).abs() < 1e-9, "{rate}: {}", plan.offered_per_second());
            assert!(introduction(&plan).contains(said), "{}", introduction(&plan));
        }
    }

    #[test]
    fn the_introduction_says_how_far_a_small_limit_may_be_exceeded() {
        assert!(introduction(&plan("5/s", 3, 3.0)).contains("for each other node, here 2"));
        assert!(!introduction(&plan("5/s", 1, 3.0)).contains("exceed"));
        assert!(!introduction(&plan("1000/s", 3, 3.0)).contains("exceed"));
        assert!(!introduction(&plan("5/m", 3, 3.0)).contains("exceed"));
    }

    #[test]
    fn the_introduction_says_what_becomes_of_a_killed_nodes_share() {
        for (rate, accuracy, on_partition, said) in [
            ("100/s", "bounded", None, "take over"),
            ("100/s", "bounded", Some(OnPartition::Share), "stays unused"),
            ("100/s", "strict", None, "stays unused"),
            ("100/d", "bounded", None, "stays unused"),
        ] {
            let text = introduction(&Plan { accuracy, on_partition, crash: true, ..plan(rate, 3, 3.0) });
            assert!(text.contains(said), "{text}");
        }
    }
}
