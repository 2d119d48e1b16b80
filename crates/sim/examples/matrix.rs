//! Runs the accuracy matrix and prints each result, with the claims that do not hold. `matrix [TEXT...]` runs only the
//! cells whose names (nodes,burst,delay_ms,loss,demand,load,wait_ms) contain every TEXT. Without arguments, it also
//! writes `simulations/matrix.csv`.

#[path = "../tests/sim/matrix_cells.rs"]
mod matrix;

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread::available_parallelism;

use matrix::Cell;
use parking_lot::Mutex;
use spillgate_sim::measure::Measures;
use spillgate_sim::run::{RunResult, run};

fn main() -> std::io::Result<()> {
    let only: Vec<String> = std::env::args().skip(1).collect();
    let chosen = |cell: &Cell| only.iter().all(|text| cell.to_string().contains(text.as_str()));
    let cells: Vec<Cell> = Cell::all().into_iter().filter(chosen).collect();
    let recorded = matrix::recorded();

    let next = AtomicUsize::new(0);
    let wrong = AtomicUsize::new(0);
    let lines: Mutex<Vec<(usize, String)>> = Mutex::default();
    let work = || {
        while let Some((at, cell)) = cells.iter().enumerate().nth(next.fetch_add(1, Relaxed)) {
            let scenario = cell.scenario(&recorded);
            for strategy in &scenario.strategies {
                let result = run(&scenario, strategy, scenario.seed);
                let line = line(cell, &result);
                let complaints = matrix::complaints(&scenario, &result);
                wrong.fetch_add(complaints.len(), Relaxed);
                let told: String = complaints.iter().map(|complaint| format!("\n  {complaint}")).collect();
                println!("{line}{told}");
                lines.lock().push((at, line));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });

    let mut lines = lines.into_inner();
    // the sort is stable, and the two lines of a cell are already in order
    lines.sort_by_key(|(at, _)| *at);
    let short = lines.iter().filter(|(_, line)| line.ends_with("no")).count();
    let wrong = wrong.into_inner();
    println!("{} runs: {wrong} claims do not hold, {short} short of a goal", lines.len());

    if only.is_empty() {
        let text: String = lines.iter().map(|(_, line)| format!("{line}\n")).collect();
        std::fs::write(matrix::path(), format!("{}\n{text}", matrix::HEADER))?;
    }
    if wrong == 0 { Ok(()) } else { Err(std::io::Error::other("not all claims hold")) }
}

/// A line of `simulations/matrix.csv`.
fn line(cell: &Cell, result: &RunResult) -> String {
    let value = |name| result.measures.value(name).unwrap_or(f64::NAN);
    let goal = cell.goal(result.strategy == "strict").map(|goal| goal.to_string()).unwrap_or_default();
    let reached = if reached(cell, &result.strategy, &result.measures) { "yes" } else { "no" };
    format!(
        "{cell},{},{:.2},{:.2},{:.3},{:.3},{:.3},{goal},{reached}",
        result.strategy,
        value("overshoot"),
        value("utilisation_percent"),
        value("false_refusals_percent"),
        value("fairness"),
        value("fairness_oracle"),
    )
}

/// Whether the run reached all goals of its cell.
fn reached(cell: &Cell, strategy: &str, measures: &Measures) -> bool {
    let value = |name| measures.value(name).unwrap_or(f64::NAN);
    let used = cell.goal(strategy == "strict").is_none_or(|goal| value("utilisation_percent") >= goal);
    let most = if strategy == "bounded" { cell.false_refusals() } else { None };
    used && most.is_none_or(|most| value("false_refusals_percent") <= most)
}
