//! `spillgate simulate` with a node's configuration.

use spillgate_harness::command::{command, finish};

#[tokio::test]
async fn the_variables_of_a_node_complete_its_file_and_unsimulated_settings_are_named() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("spillgate.toml");
    std::fs::write(&file, "[cluster]\n[[limit]]\nname = 'web'\nrate = '5/s'\nenforce = false").unwrap();

    let mut simulate = command(&["simulate", "--crash", "--config", file.to_str().unwrap()]);
    simulate.env("SPILLGATE_SECRET_FILE", "secret").env("SPILLGATE_ON_PARTITION", "share");
    let outcome = finish(simulate).await;

    assert_eq!(outcome.code, 0, "{outcome:?}");
    let words = Vec::from_iter(outcome.out.split_whitespace()).join(" ");
    assert!(words.contains(r#"with your accuracy = "bounded" and on_partition = "share""#), "{outcome:?}");
    assert!(outcome.err.contains("limit web is simulated without its dry run"), "{outcome:?}");
}
