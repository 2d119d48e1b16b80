//! Under `on_partition = "continue"`, the nodes that begin after a member's death grant its tokens too.

use spillgate_sim::run::run_all;
use spillgate_sim::scenario::Scenario;

/// The last of three or four nodes dies. Later, a new machine joins or a survivor restarts.
fn scenario(seed: u64) -> Scenario {
    let algorithm = ["fixed-window", "sliding-window", "token-bucket", "expiring-counter"][seed as usize % 4];
    let nodes = 3 + seed / 4 % 2;
    let begins = if seed.is_multiple_of(3) && nodes > 3 {
        "kind = 'restart'\nnode = 'n1'\nfor = '200ms'".to_owned()
    } else {
        format!("kind = 'join'\nnode = 'n{}'", nodes + 1)
    };

    let text = format!(
        "strategies = ['strict', 'bounded']\nduration = '14s'\n[nodes]\ncount = {nodes}\n\
         [[limit]]\nalgorithm = '{algorithm}'\nrate = '2000/s'\non_partition = 'continue'\n[[workload]]\nload = 0.8\n\
         [[event]]\nat = '500ms'\nkind = 'crash'\nnode = 'n{nodes}'\n[[event]]\nat = '{}ms'\n{begins}",
        600 + seed * 397 % 5000
    );
    Scenario::parse("replacement", &text, &|_| Err(String::new())).expect("a scenario")
}

#[test]
fn random_replacements_serve_a_key_within_its_limit() {
    spillgate_seeds::run(0..24, |seed| {
        let scenario = scenario(seed);
        for result in run_all(&scenario, &scenario.strategies, &[seed], 1, &|_| {}) {
            assert_eq!(result.violations, []);

            let checked = spillgate_sim::report::coverage(std::slice::from_ref(&result));
            let served = checked.iter().find(|one| one.checker == "within-limit").expect("it is a checker");
            assert!(served.time.percent() > 20.0, "only {} % of the time is checked", served.time.percent());
        }
    });
}
