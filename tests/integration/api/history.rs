//! What a node reports about the last minutes, for itself and for the whole cluster.

use serde_json::{Value, json};
use spillgate_harness::daemon::{Daemon, start_cluster, until};

const LIMITS: &str = "[[limit]]\nname = 'api'\nrate = '1/h'\nburst = 100000\n[[limit]]\nname = 'idle'\nrate = '1/s'\n\
    [[limit]]\nname = 'login'\nrate = '1/h'\n";

/// The sum of a series for a limit, or 0 if the limit had no requests.
fn sum(history: &Value, limit: &str, series: &str) -> f64 {
    let limits = history["limits"].as_array().unwrap();
    let Some(limit) = limits.iter().find(|l| l["name"] == limit) else { return 0.0 };
    let rates = limit.pointer(series).unwrap_or_else(|| panic!("{series} is not in {limit}"));
    rates.as_array().unwrap().iter().filter_map(Value::as_f64).sum::<f64>()
}

#[tokio::test]
async fn the_history_at_one_node_has_the_grants_and_denials_of_the_cluster() {
    let mut daemons = start_cluster(3, LIMITS).await;
    let ask = async |daemon: &Daemon, limit: &str, cost: u64| {
        let body = json!({"limit": limit, "key": "k", "cost": cost, "wait_ms": 1000});
        daemon.post("/v1/check", body).await.unwrap()
    };

    let mut history = Value::Null;
    until("the third has heard of the others", async || {
        ask(&daemons[0], "api", 10).await;
        ask(&daemons[1], "login", 1).await;
        history = daemons[2].get("/v1/history").await;
        sum(&history, "api", "/cluster/granted") > 0.0 && sum(&history, "login", "/cluster/denied/over_limit") > 0.0
    })
    .await;

    let of = |series: &str| sum(&history, "api", series);
    let (granted, allowed) = (of("/cluster/granted"), of("/cluster/allowed"));
    // rates are rounded to hundredths
    assert!((granted / allowed - 10.0).abs() < 0.5, "{history}");
    assert_eq!((of("/node/granted"), of("/node/allowed"), of("/cluster/denied/over_limit")), (0.0, 0.0, 0.0));
    assert_eq!((&history["interval_ms"], sum(&history, "idle", "/cluster/allowed")), (&json!(2000), 0.0));
    let intervals = history["reporting"].as_array().unwrap().len();
    assert_eq!(history["limits"][0]["cluster"]["granted"].as_array().unwrap().len(), intervals);

    for (query, status, kind) in
        [("n=0", 422, "invalid-value"), ("n=151", 422, "invalid-value"), ("m=1", 400, "malformed")]
    {
        daemons[0].get_raw(&format!("/v1/history?{query}")).await.assert_problem(status, kind, &["n="]);
    }

    // a node that has ended reports nothing more
    daemons.remove(1).kill().await;
    until("two are left", async || {
        let last = daemons[1].get("/v1/history?n=1").await;
        let nodes: Vec<_> = last["nodes"].as_array().unwrap().iter().map(|n| n["node"].clone()).collect();
        last["reporting"] == json!([2]) && nodes == ["a", "c"]
    })
    .await;
}
