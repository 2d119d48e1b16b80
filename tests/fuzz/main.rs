//! Mutates the inputs in `libfuzzer/corpus` for a fixed number of rounds with a fixed seed, and passes the results to
//! all code that reads bytes from outside. `SPILLGATE_FUZZ=1000000 cargo test --test fuzz` sets the number of rounds.
//! libFuzzer can run the same targets, guided by code coverage; see `libfuzzer/`.
#![allow(clippy::unwrap_used, clippy::panic)] // clippy exempts only functions with a test attribute

mod mutate;
mod seeds;
mod targets;

use std::collections::BTreeSet;
use std::fs;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use mutate::Mutator;
use targets::{TARGETS, Target};

/// The rounds of each target. They take some seconds.
const ROUNDS: usize = 20_000;
/// The rounds for requests and configurations, which take longer than messages.
const ROUNDS_TEXT: usize = 4_000;
/// No round takes this long, even on a busy machine.
const ROUND_MAX: Duration = Duration::from_secs(60);
const SEED: u64 = 20_261_124;

fn corpus(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fuzz/libfuzzer/corpus").join(name)
}

fn load(name: &str) -> Vec<Vec<u8>> {
    let mut paths: Vec<PathBuf> = fs::read_dir(corpus(name)).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    paths.iter().map(|path| fs::read(path).unwrap()).collect()
}

/// Returns all different outcomes.
fn fuzz(name: &str, target: Target, rounds: usize) -> BTreeSet<String> {
    let rounds = std::env::var("SPILLGATE_FUZZ").ok().and_then(|n| n.parse().ok()).unwrap_or(rounds);
    let mut pool = load(name);
    assert!(!pool.is_empty(), "no corpus of {name}");

    let (watched, watch) = mpsc::channel();
    let of = name.to_owned();
    let watching = thread::spawn(move || end_at_hang(&of, &watch));
    let begin = |input: &[u8]| watched.send(input.to_vec()).unwrap();

    let mut seen = BTreeSet::new();
    for input in &pool {
        begin(input);
        seen.insert(target(input));
    }

    let mut mutator = Mutator::new(SEED);
    for round in 0..rounds {
        let input = mutator.mutate(&pool);
        begin(&input);
        let outcome = catch_unwind(AssertUnwindSafe(|| target(&input)));
        let Ok(outcome) = outcome else {
            let path = keep(name, &round.to_string(), &input);
            panic!("round {round} of {name} (seed {SEED}): the input is in {}, keep it in the corpus", path.display());
        };
        // an input with a new outcome is mutated further
        if seen.insert(outcome) {
            pool.push(input);
        }
    }

    drop(watched);
    watching.join().unwrap();
    eprintln!("{name}: {rounds} rounds, {} outcomes, {} inputs kept", seen.len(), pool.len());
    seen
}

/// Aborts the tests if an input is read for ever. There is no other way to end a loop without a pause.
fn end_at_hang(name: &str, inputs: &mpsc::Receiver<Vec<u8>>) {
    let mut last = Vec::new();
    loop {
        match inputs.recv_timeout(ROUND_MAX) {
            Ok(input) => last = input,
            Err(mpsc::RecvTimeoutError::Disconnected) => return,
            Err(mpsc::RecvTimeoutError::Timeout) => {
                let path = keep(name, "hang", &last);
                // not with eprintln, whose output appears only at the end of a test
                let told =
                    format!("an input of {name} is read for ever: it is in {}, keep it in the corpus", path.display());
                let _ = writeln!(std::io::stderr(), "{told}");
                std::process::abort();
            }
        }
    }
}

fn keep(name: &str, what: &str, input: &[u8]) -> PathBuf {
    let path = std::env::temp_dir().join(format!("spillgate-fuzz-{name}-{what}"));
    fs::write(&path, input).unwrap();
    path
}

fn run(name: &str, rounds: usize) -> BTreeSet<String> {
    let (_, target) = TARGETS.iter().find(|(target, _)| *target == name).unwrap();
    fuzz(name, *target, rounds)
}

#[test]
fn mutated_messages_of_peers_cause_no_panic_or_hang() {
    let seen = run("message", ROUNDS);
    // some messages pass the decoder, and some exceed its limits
    assert!(seen.iter().any(|s| s.starts_with("heard 3")) && seen.iter().any(|s| s.contains("Value")), "{seen:?}");
}

#[test]
fn mutated_snapshots_cause_no_panic_or_hang() {
    let seen = run("part", ROUNDS);
    assert!(
        seen.contains("1 0") && seen.contains("3 3") && seen.iter().any(|s| s.starts_with("Malformed")),
        "{seen:?}"
    );
}

#[test]
fn mutated_usage_causes_no_panic_or_hang() {
    let seen = run("usage", ROUNDS);
    assert!(seen.contains("1") && seen.iter().any(|s| s.starts_with("Malformed")), "{seen:?}");
}

#[test]
fn mutated_parts_of_format_1_cause_no_panic_or_hang() {
    let seen = run("old_part", ROUNDS);
    for part in ["1 0,", "3 3,", "Trailing,", ", 1"] {
        assert!(seen.iter().any(|s| s.contains(part)), "{part} was not seen: {seen:?}");
    }
}

#[test]
fn mutated_files_cause_no_panic_or_hang() {
    let seen = run("log", ROUNDS_TEXT);
    assert!(
        ["whole true", "Damaged", "PartlyDamaged"].iter().all(|outcome| seen.iter().any(|s| s.starts_with(outcome))),
        "{seen:?}"
    );
}

#[test]
fn mutated_changes_of_limits_cause_no_panic_or_hang() {
    let seen = run("change", ROUNDS_TEXT);
    assert!(seen.contains("0 limits") && seen.contains("1 limits") && seen.len() > 10, "{seen:?}");
}

#[test]
fn mutated_configurations_cause_no_panic_or_hang() {
    let seen = run("config", ROUNDS_TEXT);
    assert!(seen.iter().any(|s| s.ends_with("true")) && seen.len() > 50, "{seen:?}");
}

#[test]
fn mutated_http_bodies_cause_no_panic_or_hang() {
    let seen = run("http", ROUNDS_TEXT);
    for part in ["/v1/check 200", "/v1/checks 200", "/v1/refund 200", "/v1/reset 200", " 422 ", " 400 ", " 404 "] {
        assert!(seen.iter().any(|s| s.contains(part)), "{part} was not seen: {seen:?}");
    }
}

#[test]
fn mutated_messages_of_envoy_cause_no_panic_or_hang() {
    let seen = run("envoy", ROUNDS_TEXT);
    for outcome in ["failed \"3\"", "code 1 ", "code 2 "] {
        assert!(seen.iter().any(|s| s.starts_with(outcome)), "{outcome} was not seen: {seen:?}");
    }
}

#[test]
fn mutated_fast_path_requests_cause_no_panic_or_hang() {
    let seen = run("fast_path", ROUNDS_TEXT);
    for outcome in ["rest", "/v1/check 9 whole", "/v1/checks 9 whole", "/v1/check 9 /v1/check 9 whole"] {
        assert!(seen.contains(outcome), "{outcome} was not seen: {seen:?}");
    }
    assert!(seen.len() > 10, "{seen:?}");
}

#[test]
fn mutated_requests_of_gateways_cause_no_panic_or_hang() {
    let seen = run("gateway", ROUNDS_TEXT);
    for outcome in ["200", "429", "404", "400", "200 429 200 200"] {
        assert!(seen.contains(outcome), "{outcome} was not seen: {seen:?}");
    }
}

#[test]
fn mutated_redis_commands_cause_no_panic_or_hang() {
    let seen = run("resp", ROUNDS_TEXT);
    for part in ["PONG", "OK", "ERRunknownlimit", "ERRProtocolerror", "ERRunknowncommand", "ERRwrongnumber"] {
        assert!(seen.iter().any(|s| s.contains(part)), "{part} was not seen: {seen:?}");
    }
}

/// Runs a single input to examine it: `SPILLGATE_FUZZ_INPUT=message:/tmp/file`.
#[test]
#[ignore = "for an input at hand"]
fn one_input() {
    let told = std::env::var("SPILLGATE_FUZZ_INPUT").unwrap();
    let (name, path) = told.split_once(':').unwrap();
    let (_, target) = TARGETS.iter().find(|(target, _)| *target == name).unwrap();
    eprintln!("{}", target(&fs::read(path).unwrap()));
}

/// Writes the inputs that the binary itself encodes. Run this when a format changes.
#[test]
#[ignore = "writes into tests/fuzz/libfuzzer/corpus"]
fn write_seeds() {
    for (name, inputs) in seeds::all() {
        fs::create_dir_all(corpus(name)).unwrap();
        for (i, input) in inputs.iter().enumerate() {
            fs::write(corpus(name).join(format!("seed-{i}")), input).unwrap();
        }
    }
}

/// Checks that the corpora contain what the binary encodes at present. If they had an older format, every input would
/// be rejected at once.
#[test]
fn the_corpora_are_of_the_present_format() {
    for (name, inputs) in seeds::all() {
        let kept = load(name);
        for (i, input) in inputs.iter().enumerate() {
            assert!(kept.contains(input), "seed-{i} of {name}: run `cargo test --test fuzz -- --ignored write_seeds`");
        }
    }
}
