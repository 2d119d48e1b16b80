//! Checks the claims of the accuracy matrix for a sample of its cells, and that the record of the whole matrix is
//! complete. To run the whole matrix: `cargo run --release -p spillgate-sim --example matrix`.

use spillgate_sim::run::run;

use crate::matrix_cells::{self as matrix, Cell};

/// One cell of this many is in the sample. This is a prime, so that the sample has all values of each dimension.
const EVERY: usize = 89;
/// More cells of the sample: load that comes and goes between nodes far apart, which is the hardest to serve.
const HARD_WON: [&str; 2] = ["10,100,20,0,on-off,1.5,20", "10,100,20,20,on-off,1.5,100"];

#[test]
fn a_sample_of_the_matrix_meets_its_expectations() {
    let recorded = matrix::recorded();
    let mut cells: Vec<Cell> = Cell::all().into_iter().filter(|cell| cell.nodes <= 10).step_by(EVERY).collect();
    assert!(cells.len() > 10);
    let sampled = cells.len();
    cells.extend(Cell::all().into_iter().filter(|cell| HARD_WON.contains(&cell.to_string().as_str())));
    assert_eq!(cells.len(), sampled + HARD_WON.len());

    let mut wrong = Vec::new();
    for cell in cells {
        let scenario = cell.scenario(&recorded);
        for strategy in &scenario.strategies {
            wrong.extend(matrix::complaints(&scenario, &run(&scenario, strategy, scenario.seed)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

/// A search among 50 nodes takes over a quarter of the time in which this bucket refills. If nodes deny requests by
/// an estimate here, they grant 93.3 % of the limit.
#[test]
fn a_bucket_that_refills_during_a_few_searches_is_not_throttled() {
    let cell = Cell::all().into_iter().find(|cell| cell.to_string() == "50,100,5,0,zipf,1.5,20").expect("a cell");
    let scenario = cell.scenario(&[]);
    let bounded = run(&scenario, scenario.strategies[1], scenario.seed);
    let utilisation = bounded.measures.value("utilisation_percent").expect("a measure");
    assert!(utilisation >= 94.5, "{utilisation}");
}

/// Where a goal was missed, the claim comes from the record, so the record must be complete.
#[test]
fn the_recorded_matrix_has_every_cell() {
    let text = std::fs::read_to_string(matrix::path()).expect("simulations/matrix.csv");
    let mut lines = text.lines();
    assert_eq!(lines.next(), Some(matrix::HEADER));
    for cell in Cell::all() {
        for strategy in ["strict", "bounded"] {
            let line = lines.next().unwrap_or_default();
            assert!(line.starts_with(&format!("{cell},{strategy},")), "{cell} {strategy}: {line}");
        }
    }
    assert_eq!(lines.next(), None);
}
