//! Costs that are only known afterwards: charged in full, even below zero, by HTTP and by the Redis protocol.

use serde_json::json;

use crate::api::http::start;

#[tokio::test]
async fn a_charge_is_taken_in_full_and_a_peek_is_denied_until_it_is_paid_for() {
    let daemon = start().await;
    let response = daemon.post_raw("/v1/charge", r#"{"limit":"api","key":"k","cost":130}"#).await;
    assert_eq!(response.status, 200, "{}", response.text());
    let expected =
        r#"{"allowed":true,"limit":"api","key":"k","cost":130,"capacity":100,"remaining":-30,"retry_after_ms":0,"#;
    assert!(response.text().starts_with(expected), "{}", response.text());
    assert!(response.header("ratelimit").unwrap().starts_with("\"api\";a=0;"), "{response:?}");
    for cost in [0, 1] {
        let response = daemon.check("k", cost).await;
        assert_eq!((&response["allowed"], &response["reason"]), (&json!(false), &json!("over_limit")), "{response}");
    }
    let refund = json!({"limit": "api", "key": "k", "cost": 31});
    daemon.post("/v1/refund", refund).await.unwrap();
    assert_eq!(daemon.check("k", 0).await["allowed"], true);
    let unknown = daemon.post_raw("/v1/charge", r#"{"limit":"apii","key":"k"}"#).await;
    unknown.assert_problem(404, "unknown-limit", &["apii"]);
    let from_a_page = [("content-type", "application/json"), ("origin", "https://example.com")];
    let response =
        daemon.connect().await.ask("POST", "/v1/charge", &from_a_page, br#"{"limit":"api","key":"k"}"#).await;
    response.assert_problem(403, "forbidden", &[]);
}

#[tokio::test]
async fn a_count_includes_denied_requests_and_keeps_its_window_until_a_reset() {
    let daemon = start().await;
    let limit = json!({"name": "login", "rate": "2/h", "algorithm": "expiring-counter"});
    let post =
        async |path, cost: u64| daemon.post(path, json!({"limit": limit, "key": "k", "cost": cost})).await.unwrap();
    let count = async |cost| {
        let response = post("/v1/count", cost).await;
        let number = |name: &str| response[name].as_u64().unwrap();
        (response["allowed"] == true, number("used"), number("reset_after_ms"))
    };
    assert_eq!(count(0).await, (true, 0, 0));
    assert_eq!(count(1).await, (true, 1, 3_600_000));
    for (cost, allowed, used) in [(1, true, 2), (1, false, 3), (5, false, 8), (0, false, 8)] {
        let response = count(cost).await;
        assert_eq!((response.0, response.1), (allowed, used));
    }
    assert_eq!(post("/v1/refund", 9).await["refunded"], 8);
    assert!(matches!(count(0).await, (true, 0, 3_000_000..=3_600_000)));
    daemon.post("/v1/reset", json!({"limit": limit, "key": "k"})).await.unwrap();
    assert_eq!(count(0).await, (true, 0, 0));
    assert_eq!(count(3).await, (false, 3, 3_600_000));
}
