//! The log shows what the protocol does.

use spillgate_harness::daemon::{Setup, start_cluster_with, until};

#[tokio::test]
async fn recounts_pieces_and_the_cause_of_a_members_end_are_logged() {
    let setup = Setup {
        variables: vec![("SPILLGATE_LOG".to_owned(), "info,spillgate::driver=trace".to_owned())],
        cluster: "forget_after = '5s'".to_owned(),
        ..Setup::single("[[limit]]\nname = 'api'\nrate = '100/d'\naccuracy = 'strict'")
    };
    let mut daemons = start_cluster_with(2, &setup).await;
    for step in ["prepared", "counts sent", "closed", "divided", "settled"] {
        until(step, async || daemons[0].logged(&format!(r#""step":"{step}""#)) > 0).await;
    }

    until("a has b's tokens", async || daemons[0].check("secret-key", 80).await["allowed"] == true).await;
    until("a logs the piece", async || daemons[0].logged("borrowed a piece") > 0).await;
    until("b logs the piece", async || daemons[1].logged("lent a piece") > 0).await;
    assert_eq!(daemons[0].logged("secret-key"), 0);

    daemons[1].kill().await;
    until("a logs the cause", async || daemons[0].logged("forget_after has passed") == 1).await;
}
