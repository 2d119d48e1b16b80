//! Requests that define one limit in different ways, as during a deploy.

use serde_json::json;
use spillgate_core::limit::Algorithm;

use crate::daemon::Daemon;

/// Sends 40 checks of `key`. The nodes take turns, and so do the `definitions`. Returns how many checks are allowed.
async fn allowed(daemons: &[Daemon], key: &str, definitions: [(Algorithm, &str); 2]) -> usize {
    let mut allowed = 0;
    for (daemon, (algorithm, rate)) in daemons.iter().cycle().zip(definitions.into_iter().cycle()).take(40) {
        let limit = json!({"name": "shop", "rate": rate, "algorithm": algorithm.as_str(), "accuracy": "strict"});
        let response = daemon.post("/v1/check", json!({"limit": limit, "key": key})).await;
        allowed += usize::from(response.expect("the node responds")["allowed"] == true);
    }
    allowed
}

/// Checks that nodes with a central store grant exactly the larger of two definitions.
///
/// # Panics
/// If they grant more or less.
pub async fn assert_larger_definition_holds(daemons: &[Daemon]) {
    let all = Algorithm::ALL.into_iter().filter(|algorithm| *algorithm != Algorithm::CalendarWindow);
    for one in all.clone() {
        for other in all.clone() {
            for smaller in ["6/3650d", "6/3000d"] {
                let key = format!("{one:?} {other:?} {smaller}");
                assert_eq!(allowed(daemons, &key, [(one, "15/3650d"), (other, smaller)]).await, 15, "{key}");
            }
        }
    }
}
