//! Finds designs that do better than spillgate in a scenario: they exceed the limit by no more, and admit more.

use std::fmt::Write as _;

use super::value;
use crate::run::RunResult;

/// spillgate's strategies that are compared with the others.
pub const SPILLGATE_STRATEGIES: [&str; 2] = ["bounded", "strict"];
/// The strategy that no real system can be. It is not compared.
const IDEAL: &str = "oracle";
/// Overshoots that differ by less than this are equal, in tokens.
const SAME_TOKENS: f64 = 1e-6;
/// Utilisations that differ by less than this are equal, in percent.
const SAME_PERCENT: f64 = 0.05;

/// A run that does better than one of [`SPILLGATE_STRATEGIES`] with the same scenario and seed.
#[derive(Clone, Copy, Debug)]
pub struct Rival<'r> {
    /// The run of spillgate.
    pub ours: &'r RunResult,
    /// The better run.
    pub other: &'r RunResult,
    /// Whether the better run exceeds the limit by less. Otherwise both exceed it equally.
    pub less_over: bool,
}

/// Finds the runs that exceed the limit by no more than one of [`SPILLGATE_STRATEGIES`] and admit more.
///
/// spillgate's accuracies are not compared with each other, because each has its own purpose.
pub fn rivals(results: &[RunResult]) -> impl Iterator<Item = Rival<'_>> {
    let ours = results.iter().filter(|r| SPILLGATE_STRATEGIES.contains(&r.strategy.as_str()));
    ours.flat_map(move |ours| {
        let same = move |r: &&RunResult| r.scenario == ours.scenario && r.seed == ours.seed;
        results.iter().filter(same).filter_map(move |other| compare(ours, other))
    })
}

fn compare<'r>(ours: &'r RunResult, other: &'r RunResult) -> Option<Rival<'r>> {
    let own = [IDEAL, "gossip"].iter().chain(&SPILLGATE_STRATEGIES).any(|name| *name == other.strategy);
    let of = |name| (value(&ours.measures, name), value(&other.measures, name));
    let (over, over_other) = of("overshoot");
    let (used, used_other) = of("utilisation_percent");
    let outdoes = over_other <= over + SAME_TOKENS && used_other > used + SAME_PERCENT;
    (!own && outdoes).then_some(Rival { ours, other, less_over: over_other < over - SAME_TOKENS })
}

/// One line for each of [`SPILLGATE_STRATEGIES`] that says which designs do better in this scenario and seed. Empty if
/// no other designs ran.
pub(super) fn sentence(results: &[RunResult]) -> String {
    let others = results.iter().any(|r| r.strategy != IDEAL && !SPILLGATE_STRATEGIES.contains(&r.strategy.as_str()));
    let mut out = String::new();
    for ours in results.iter().filter(|r| others && SPILLGATE_STRATEGIES.contains(&r.strategy.as_str())) {
        let name = &ours.strategy;
        let of = |less: bool| {
            let all = rivals(results).filter(|r| r.ours.strategy == *name && r.ours.seed == ours.seed);
            all.filter(|r| r.less_over == less).map(|r| described(&r)).collect::<Vec<_>>().join(", ")
        };
        let less = of(true);
        let equal = of(false);
        let _ = match less.is_empty() {
            true => write!(out, "  nobody goes over by less and admits more than {name}"),
            false => write!(out, "  OUTDONE {name}: less over and more admitted: {less}"),
        };
        let _ = match equal.is_empty() {
            true => writeln!(out),
            false => writeln!(out, "; as little over and more admitted: {equal}"),
        };
    }
    out
}

/// The name of the better design, and how long its responses take if clients wait for each.
pub(super) fn described(rival: &Rival<'_>) -> String {
    let wait = value(&rival.other.measures, "wait_median_ms");
    let name = &rival.other.strategy;
    if wait > 0.0 { format!("{name} (responses take {wait:.0} ms)") } else { name.clone() }
}
