//! The last line of `spillgate simulate`, and the first of its report. It claims only what the runs have checked.

use spillgate_text::counted;

use super::Plan;

/// A warning for each expectation that names a strategy which has not run.
pub(super) fn skipped(plans: &[Plan]) -> Vec<String> {
    let mut warnings = Vec::new();
    for Plan { scenario, strategies, .. } in plans {
        for expect in &scenario.expects {
            let named = expect.strategies.iter().map(String::as_str);
            let missing = Vec::from_iter(named.filter(|name| strategies.iter().all(|ran| ran.name != *name)));
            if !missing.is_empty() {
                warnings.push(format!(
                    "{}: the expectation on line {} is skipped for {}, which did not run",
                    scenario.name,
                    expect.line,
                    missing.join(", ")
                ));
            }
        }
    }
    warnings
}

/// `failed` counts the unmet expectations and the broken invariants.
pub(super) fn text(plans: &[Plan], failed: usize, skipped: usize) -> String {
    let expected: usize = plans.iter().map(|plan| plan.scenario.expects.len()).sum();
    let verdict = match (failed, skipped, expected) {
        (1.., _, _) => format!("{failed} not as expected"),
        (0, 1.., _) => format!("nothing failed, but {skipped} of {} skipped", counted(expected, "expectation")),
        (0, 0, 0) => "no invariant broken, no expectations to check".to_owned(),
        (0, 0, 1..) => "all as expected".to_owned(),
    };

    let runs = plans.iter().map(Plan::runs).sum();
    format!("{} of {}: {verdict}", counted(runs, "run"), counted(plans.len(), "scenario"))
}
