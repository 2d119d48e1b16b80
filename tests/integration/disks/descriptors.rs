//! Clients open more connections than the node may have files.

use std::process::Command;

use spillgate_harness::daemon::{Setup, program, until};
use tokio::net::TcpStream;

use super::{Disk, furnish};

const FILES_MAX: usize = 128;

#[tokio::test]
async fn a_node_out_of_file_descriptors_reports_it_responds_to_probes_and_writes_its_files() {
    let disk = Disk::new();
    // another process writes the script: a file that this one had open for writing could be too busy to run
    let script = disk.0.path().join("limited");
    let text = format!("#!/bin/sh\nulimit -n {FILES_MAX} && exec {:?} \"$@\"", program());
    let write = ["-c", r#"echo "$0" > "$1" && chmod +x "$1""#, &text];
    assert!(Command::new("sh").args(write).arg(&script).status().unwrap().success());
    let http = "[resp]\nlisten = '127.0.0.1:0'".to_owned();
    let a = disk.start(Setup { program: script, http, ..disk.single() }).await;

    // the listeners share the descriptors
    let mut idle = Vec::new();
    for _ in 0..FILES_MAX {
        idle.push(TcpStream::connect(a.resp.unwrap()).await.unwrap());
    }
    until("the log says so", async || a.logged("run out of file descriptors") == 1).await;
    for _ in 0..FILES_MAX {
        let mut connection = a.connect().await;
        let response = connection.ask("GET", "/healthz", &[], b"").await;
        assert_eq!((response.status, response.header("connection")), (200, Some("close")));
        idle.push(connection.stream);
    }
    // connections without a request give way, too
    for _ in 0..FILES_MAX / 4 {
        idle.push(TcpStream::connect(a.http).await.unwrap());
    }
    assert_eq!(a.get_raw("/readyz").await.status, 200);
    assert!(furnish(&a, "k").await);
    disk.until_it_has(&a, "k").await;
    assert!(a.logged("run out of file descriptors") <= 2 && a.logged("ERROR") == 0, "{}", a.log());

    drop(idle);
    until("connections are kept again", async || a.get_raw("/healthz").await.header("connection").is_none()).await;
}
