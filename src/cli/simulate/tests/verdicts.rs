//! The answer for a scenario is about its limits' own accuracies, and says which limit is exceeded and when.

use super::*;

/// A scenario with a partition, and a limit `search` that has `more`.
fn split(more: &str) -> String {
    format!(
        "duration = '8s'\nstrategies = ['bounded', 'strict']\n[[event]]\nat = '2s'\nkind = 'partition'\nsides = [['n1']]\n\
         for = '4s'\n[[workload]]\nlimit = 'search'\nload = 2\n[[limit]]\nname = 'search'\nrate = '20/s'\n{more}\n"
    )
}

/// Returns the output with single spaces, and the report.
fn said(scenario: &str) -> (String, String) {
    let mut page = String::new();
    let read = |directory: &Path| page = fs::read_to_string(directory.join("report.html")).unwrap();
    let (exit, out) = simulate(scenario, &["--out", "$DIR"], read);

    assert_eq!(exit.unwrap(), Exit::Ok, "{out}");
    (Vec::from_iter(out.split_whitespace()).join(" "), page)
}

#[test]
fn the_answer_is_about_the_accuracy_that_the_scenario_names() {
    let (out, _) = said(&split("accuracy = 'strict'"));
    assert!(out.starts_with("mine: with strict, no key exceeds the limit"), "{out}");
}

#[test]
fn limits_with_different_accuracies_get_an_answer_each() {
    let quota =
        "[[limit]]\nname = 'quota'\nrate = '20/s'\naccuracy = 'strict'\n[[workload]]\nlimit = 'quota'\nload = 2";
    let (out, _) = said(&split(quota));

    assert!(out.starts_with("mine, limit search: with bounded, a key exceeds the limit by "), "{out}");
    assert!(out.contains("mine, limit quota: with strict, no key exceeds the limit"), "{out}");
}

#[test]
fn the_tokens_and_the_percentage_of_the_worst_overshoot_are_of_one_limit() {
    // this limit is exceeded by more tokens, but by a smaller part of its capacity
    let large = "[[limit]]\nname = 'large'\nrate = '200/s'\nburst = 800\n[[workload]]\nlimit = 'large'\nload = 4";
    let (out, page) = said(&split(large));
    assert!(
        out.contains("under search arises mostly from ")
            && out.contains(r#"during "partition n1 | n2 n3 store" (2 to 6 s)."#),
        "{out}"
    );

    let [tokens, percent] = ["went over by ", " at worst ("].map(|start| numbers_after(&page, start)[0]);
    assert!(
        (tokens / 20.0 * 100.0 - percent).abs() < 1.0 && page.contains("of the capacity of search"),
        "{tokens}, {percent}"
    );
}
