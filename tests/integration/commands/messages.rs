//! What the binary says about a key or a limit is true under every algorithm.

use std::sync::Arc;

use serde_json::json;
use spillgate_core::limit::Algorithm;
use spillgate_harness::command::run;
use spillgate_harness::daemon::{Daemon, Setup};
use tempfile::TempDir;

/// A node with a limit of 5 tokens for each algorithm, which has the algorithm's name, and the concurrency limit `jobs`.
async fn start() -> Daemon {
    let limit = |algorithm: Algorithm| {
        let rate = if algorithm == Algorithm::CalendarWindow { "5/100 years" } else { "5/365d" };
        format!("[[limit]]\nname = '{0}'\nalgorithm = '{0}'\nrate = '{rate}'\n", algorithm.as_str())
    };
    let others = "[[limit]]\nname = 'jobs'\nconcurrency = 5\n[resp]\nlisten = '127.0.0.1:0'\n";
    Daemon::start(&Arc::new(TempDir::new().unwrap()), Setup::single(&(Algorithm::ALL.map(limit).concat() + others)))
        .await
}

#[tokio::test]
async fn the_help_names_every_algorithm() {
    for command in [&["serve", "--help"][..], &["limit", "set", "--help"]] {
        let help = run(command).await.good();
        for algorithm in Algorithm::ALL.map(Algorithm::as_str) {
            assert!(help.contains(algorithm), "{algorithm} is not in {help}");
        }
    }
}

#[tokio::test]
async fn the_error_for_too_large_a_cost_names_the_setting_to_raise() {
    let daemon = start().await;
    let mut redis = redis::Client::open(format!("redis://{}", daemon.resp.unwrap())).unwrap();
    for algorithm in Algorithm::ALL {
        let name = algorithm.as_str();
        let advice = if name.ends_with("-bucket") { "raise the limit's burst" } else { "raise the limit's rate" };
        for limit in [json!(name), json!({"name": format!("own-{name}"), "rate": "5/d", "algorithm": name})] {
            for path in ["/v1/check", "/v1/leases"] {
                let rejected = daemon.send("POST", path, json!({"limit": limit, "key": "k", "cost": 6})).await;
                rejected.assert_problem(422, "never-granted", &[advice]);
            }
        }
        let error = redis::cmd("SPILLGATE.CHECK").arg(&[name, "k", "6"]).exec(&mut redis).unwrap_err();
        assert!(error.to_string().contains(advice), "{error}");
    }
    let rejected = daemon.send("POST", "/v1/leases", json!({"limit": "jobs", "key": "k", "cost": 6})).await;
    rejected.assert_problem(422, "never-granted", &["raise the limit's concurrency"]);
}

#[tokio::test]
async fn a_single_node_shows_what_refunds_and_leases_gave_back() {
    let daemon = start().await;
    for limit in Algorithm::ALL.map(Algorithm::as_str) {
        let tokens = |cost: u64| json!({"limit": limit, "key": "k", "cost": cost});
        let counts = async || {
            let own = daemon.get(&format!("/v1/keys/{limit}/k")).await["replicas"][0].take();
            [&own["granted"], &own["refunded"]].map(|count| count.as_u64().unwrap())
        };
        daemon.post("/v1/check", tokens(3)).await.unwrap();
        daemon.post("/v1/refund", tokens(2)).await.unwrap();
        assert_eq!(counts().await, [3, 2], "{limit}");
        let lease = daemon.post("/v1/leases", tokens(4)).await.unwrap()["lease"].take();
        daemon.post(&format!("/v1/leases/{}/settle", lease.as_str().unwrap()), json!({"cost": 1})).await.unwrap();
        assert_eq!(counts().await, [7, 5], "{limit}");
        // only the two tokens that are still used come back
        daemon.post("/v1/refund", tokens(5)).await.unwrap();
        assert_eq!(counts().await, [7, 7], "{limit}");
    }
}

#[tokio::test]
async fn peek_says_that_a_key_is_banned() {
    let daemon = start().await;
    daemon.client().put("/v1/limits/dry", &json!({"rate": "5/d", "enforce": false})).await.unwrap();
    let address = daemon.http.to_string();
    let denied = ": every request is denied\n";
    for (limit, end) in [("token-bucket", denied), ("jobs", denied), ("dry", " (dry run, so requests are allowed)\n")] {
        daemon.client().put(&format!("/v1/bans/{limit}/k"), &json!({"for": "1h"})).await.unwrap();
        let said = run(&["peek", limit, "k", "--addr", &address]).await.good();
        assert!(said.starts_with("banned for another ") && said.ends_with(end), "{said}");
        assert!(run(&["peek", limit, "other", "--addr", &address]).await.good().starts_with("5 of 5 left"));
    }
}
