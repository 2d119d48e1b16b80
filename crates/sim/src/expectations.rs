//! Compares the result of a run with what its scenario expects.

use std::fmt;

use crate::run::RunResult;
use crate::scenario::{Expect, Scenario};

/// An expectation of a scenario that a run does not meet.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Failure<'r> {
    /// The expectation.
    pub expect: &'r Expect,
    /// The result of the run.
    pub result: &'r RunResult,
    /// The measured value. `None` if the measure does not apply to the run.
    pub found: Option<f64>,
}

/// All unmet expectations about the strategy of `result`, in the order of the file.
#[must_use]
pub fn failures<'r>(scenario: &'r Scenario, result: &'r RunResult) -> Vec<Failure<'r>> {
    let mine = scenario.expects.iter().filter(|e| e.strategies.contains(&result.strategy));
    let checked = mine.map(|expect| Failure { expect, result, found: result.measures.value(&expect.measure) });
    checked.filter(|f| !f.found.is_some_and(|found| f.expect.holds(found))).collect()
}

impl fmt::Display for Failure<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { expect, result, found } = self;
        write!(f, "{}, seed {}: {} is ", result.strategy, result.seed, expect.measure)?;
        match found {
            Some(found) => write!(f, "{found:.4}")?,
            None => f.write_str("not measured in this run")?,
        }
        f.write_str(", expected ")?;
        match (expect.min, expect.max) {
            (Some(min), Some(max)) => write!(f, "{min} to {max}")?,
            (Some(min), None) => write!(f, "at least {min}")?,
            (None, Some(max)) => write!(f, "at most {max}")?,
            (None, None) => f.write_str("anything")?,
        }
        write!(f, " (line {}: {})", expect.line, expect.why)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{run, strategy};

    const TEXT: &str = "
duration = '1s'
[[limit]]
rate = '100/s'
[[workload]]
load = 3
[[expect]]
strategy = 'oracle'
measure = 'utilisation_percent'
min = 100
max = 100
why = 'it is the measure itself'
[[expect]]
strategy = ['oracle', 'strict']
measure = 'overshoot'
min = 1
why = 'wrong: nobody is over'
[[expect]]
strategy = 'gossip'
measure = 'overshoot'
min = 1e9
why = 'of another strategy'
";

    #[test]
    fn only_unmet_expectations_are_reported() {
        let scenario = Scenario::parse("test", TEXT, &|_| Err(String::new())).unwrap();
        let result = run::run(&scenario, strategy::find("oracle").unwrap(), 7);
        let failed: Vec<String> = failures(&scenario, &result).iter().map(ToString::to_string).collect();
        let expected = "oracle, seed 7: overshoot is 0.0000, expected at least 1 (line 13: wrong: nobody is over)";
        assert_eq!(failed, [expected]);
    }
}
