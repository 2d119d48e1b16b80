//! An application that takes the Redis port for a general Redis shows in the log and in `spillgate doctor`.

use std::sync::Arc;

use serde_json::json;
use spillgate_harness::command::run;
use spillgate_harness::daemon::{DEADLINE, Daemon, Setup, until};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

const WARNING: &str = "a command for a general Redis";

async fn start(http: &str) -> Daemon {
    let directory = Arc::new(TempDir::new().unwrap());
    std::fs::write(directory.path().join("token"), "s3cret-s3cret").unwrap();
    Daemon::start(&directory, Setup { http: http.to_owned(), ..Setup::single("[resp]\nlisten = '127.0.0.1:0'\n") })
        .await
}

/// Sends commands, one a line, and returns the replies.
async fn send(daemon: &Daemon, lines: &str) -> String {
    let (mut stream, mut replies) = (TcpStream::connect(daemon.resp.unwrap()).await.unwrap(), String::new());
    stream.write_all(format!("{lines}QUIT\n").as_bytes()).await.unwrap();
    timeout(DEADLINE, stream.read_to_string(&mut replies)).await.unwrap().unwrap();
    replies
}

#[tokio::test]
async fn unsupported_commands_of_rails_and_laravel_are_reported_but_client_probes_are_not() {
    let daemon = start("").await;
    let probes = "HELLO 3\nCLIENT SETINFO lib-name x\nCLIENT TRACKING on\nCLIENT MAINT_NOTIFICATIONS on\nCOMMAND DOCS\n\
        INFO server\nCONFIG GET timeout\nCLUSTER SLOTS\nSENTINEL MASTERS\nROLE\nREADONLY\nSELECT 1\n\
        SUBSCRIBE __Booksleeve_MasterChanged\nGET __Booksleeve_TieBreak\nann@example.org\nCL.THROTTLE k 1 1 1\n";
    send(&daemon, probes).await;
    assert_eq!(daemon.get("/v1/cluster").await["health"]["unsupported_commands"], json!([]));
    assert!(daemon.get("/v1/doctor").await["fine"].as_array().unwrap().contains(&json!("Redis clients")));

    let rails = "incrby ann@example.org 1\nexpire ann@example.org 60 NX\n";
    let laravel = "GET ann@example.org\nEVAL script 1 ann@example.org\nMULTI\nSETEX ann@example.org 60 0\nEXEC\n";
    let replies = send(&daemon, &(rails.repeat(100) + laravel)).await;
    assert!(
        replies.starts_with("-ERR unknown command 'incrby'; there are CL.THROTTLE, THROTTLE, INCREX,"),
        "{replies}"
    );
    until("the last command is logged", async || daemon.logged("SETEX") > 0).await;
    assert_eq!([WARNING, "INCRBY", "example.org"].map(|text| daemon.logged(text)), [5, 1, 0], "{}", daemon.log());
    let doctor = run(&["doctor", "--addr", &daemon.http.to_string()]).await;
    let said = doctor.out.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(doctor.code == 1 && said.contains("has sent EVAL, EXPIRE, GET, INCRBY, SETEX to the Redis port"), "{said}");
}

#[tokio::test]
async fn an_unsupported_command_is_logged_even_without_authentication() {
    let daemon = start("token_file = 'token'").await;
    assert!(send(&daemon, "INCRBY k 1\n").await.starts_with("-NOAUTH"));
    until("it is logged", async || daemon.logged(WARNING) == 1).await;
}
