//! `[[expect]]`: what a scenario claims about its results.

use spillgate_toml::{Table, one_of};

use crate::names::{MEASURES, Registered};

/// A claim about the results of some strategies: `min <= measure <= max`.
#[derive(Clone, Debug, PartialEq)]
pub struct Expect {
    /// Its line in the file.
    pub line: usize,
    /// The strategies that it applies to, by name.
    pub strategies: Vec<String>,
    /// The measure, one of [`MEASURES`].
    pub measure: String,
    /// The lowest value allowed.
    pub min: Option<f64>,
    /// The highest value allowed.
    pub max: Option<f64>,
    /// The reason for the bounds.
    pub why: String,
}

impl Expect {
    /// Whether `found` is within the bounds.
    #[must_use]
    pub fn holds(&self, found: f64) -> bool {
        self.min.is_none_or(|min| found >= min) && self.max.is_none_or(|max| found <= max)
    }
}

pub(super) fn read_expects(root: &Table<'_>, strategies: &[&'static Registered]) -> Vec<Expect> {
    root.tables("expect", "measure").iter().filter_map(|table| read_expect(table, strategies)).collect()
}

fn read_expect(table: &Table<'_>, strategies: &[&'static Registered]) -> Option<Expect> {
    table.require("measure", &one_of(MEASURES));
    table.require("why", "where the bound comes from, in a sentence");
    let named = super::read_strategies(table, "strategy").unwrap_or_else(|| strategies.to_vec());
    for one in &named {
        if !strategies.iter().any(|s| s.name == one.name) {
            table.report("strategy", &format!("strategy \"{}\" is not among the scenario's strategies", one.name));
        }
    }
    let measure = table.choice("measure", MEASURES).map(|place| MEASURES[place]);
    let min = table.number("min", -1e12, 1e12);
    let max = table.number("max", -1e12, 1e12);
    if !table.has("min") && !table.has("max") {
        table.report("measure", "nothing is claimed: give min, max or both");
    }
    let why = table.text("why").unwrap_or_default().to_owned();
    table.close();
    let strategies = named.iter().map(|s| s.name.to_owned()).collect();
    Some(Expect { line: table.line(), strategies, measure: measure?.to_owned(), min, max, why })
}
