//! Runs the seeds of a swarm on all cores and prints every violation: `hunt FILE FROM COUNT [STRATEGY]`. With `text` as
//! COUNT, it prints the scenario of the seed FROM instead. A file without `[swarm]` runs as it is.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use spillgate_sim::run::run;
use spillgate_sim::scenario::Scenario;
use spillgate_sim::strategy::{self, Registered};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let mut args = std::env::args().skip(1);
    let scenario = Scenario::load(Path::new(&args.next().ok_or("usage: hunt FILE FROM COUNT [STRATEGY]")?))?;
    let from: u64 = args.next().unwrap_or_default().parse().unwrap_or(scenario.seed);
    let count = args.next().unwrap_or_default();
    if count == "text" {
        println!("{}", scenario.swarm.ok_or("the scenario has no [swarm]")?.text(from));
        return Ok(());
    }

    let count: u64 = count.parse().unwrap_or(1);
    let only = args.next();
    let strategies: Vec<&Registered> = match &only {
        Some(name) => vec![strategy::find(name).ok_or("no such strategy")?],
        None => scenario.strategies.clone(),
    };

    let next = AtomicU64::new(from);
    let bad = AtomicU64::new(0);
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Relaxed);
                    if seed >= from + count {
                        return;
                    }
                    for strategy in &strategies {
                        for complaint in one(&scenario, strategy, seed) {
                            bad.fetch_add(1, Relaxed);
                            println!("seed {seed} {}: {complaint}", strategy.name);
                        }
                    }
                }
            });
        }
    });

    println!("{} violations in {count} seeds", bad.into_inner());
    Ok(())
}

fn one(scenario: &Scenario, strategy: &Registered, seed: u64) -> Vec<String> {
    let result = run(scenario, strategy, seed);
    if std::env::var_os("MEASURES").is_some() {
        for limit in &result.measures.limits {
            let over = limit.overshoot_percent;
            let admitted = limit.admitted;
            println!(
                "{} seed {seed} {}: {} over {over:.2} %, admitted {admitted}",
                scenario.name, strategy.name, limit.name
            );
        }
    }
    result.violations.iter().map(|v| format!("{} at {} ns, {:?}: {}", v.checker, v.at, v.key, v.what)).collect()
}
