//! Commands between `MULTI` and `EXEC`.

use super::*;

#[tokio::test]
async fn commands_between_multi_and_exec_run_at_exec_and_are_answered_together() {
    let mut client = Client::new();
    client.send("MULTI\r\nTHROTTLE k 2 1 3600\r\nTHROTTLE k 2 1 3600 2\r\nSELECT 1\r\nEXEC\r\nPING\r\n").await;
    let queued = "+OK\r\n+QUEUED\r\n+QUEUED\r\n+QUEUED\r\n";
    let replies = "*3\r\n*5\r\n:1\r\n:2\r\n:1\r\n:3600\r\n:0\r\n*5\r\n:0\r\n:2\r\n:1\r\n";
    client.expect(&format!("{queued}{replies}")).await;
    let rest = client.until("+PONG\r\n").await;
    assert!(rest.contains("-ERR DB index is out of range"), "{rest}");
    client.ask("MULTI\r\nEXEC", "+OK\r\n*0\r\n").await;
}

#[tokio::test]
async fn discarded_commands_do_not_run_and_held_replies_keep_their_place() {
    let mut client = Client::new();
    let discarded = "MULTI\r\nTHROTTLE k 2 1 3600 2\r\nDISCARD\r\nTHROTTLE k 2 1 3600 0";
    client.ask(discarded, "+OK\r\n+QUEUED\r\n+OK\r\n*5\r\n:1\r\n:2\r\n:2\r\n").await;
    client.until("\r\n:0\r\n").await;
    client.send("SPILLGATE.CHECK quick q\r\nMULTI\r\nSPILLGATE.CHECK quick q WAIT 60000\r\nPING\r\nEXEC\r\n").await;
    let replies = client.until("+PONG\r\n").await;
    assert_eq!(replies.matches("$7\r\nallowed\r\n:1\r\n").count(), 2, "{replies}");
}

#[tokio::test]
async fn an_invalid_command_aborts_its_transaction() {
    let mut client = Client::new();
    for (command, error) in [
        ("SET a b", "-ERR unknown command 'SET'"),
        ("THROTTLE k 2 1", "-ERR wrong number of arguments"),
        ("ECHO", "-ERR wrong number of arguments"),
        ("EXEC now", "-ERR wrong number of arguments"),
    ] {
        client.ask("MULTI\r\nTHROTTLE k 2 1 3600", "+OK\r\n+QUEUED\r\n").await;
        client.ask(command, error).await;
        client.until("\r\n").await;
        client.ask("PING\r\nEXEC", "+QUEUED\r\n-EXECABORT Transaction discarded because of previous errors.\r\n").await;
    }
    client.ask("THROTTLE k 2 1 3600 0", "*5\r\n:1\r\n:2\r\n:2\r\n:0\r\n:0\r\n").await;
    client.ask("MULTI\r\nCONFIG GET save\r\nEXEC", "+OK\r\n+QUEUED\r\n*1\r\n*2\r\n$4\r\nsave\r\n$0\r\n\r\n").await;
}

#[tokio::test]
async fn a_transaction_out_of_order_or_too_long_is_rejected() {
    let mut client = Client::new();
    client.ask("EXEC", "-ERR EXEC without MULTI\r\n").await;
    client.ask("MULTI\r\nMULTI", "+OK\r\n-ERR MULTI calls can not be nested\r\n").await;
    let long = format!("ECHO {}\r\n", "x".repeat(16_000));
    for _ in 0..16 {
        client.ask(long.trim_end(), "+QUEUED\r\n").await;
    }
    client.ask(long.trim_end(), "-ERR too long: a transaction has at most 262144 bytes").await;
    client.until("\r\n").await;
    client.ask("EXEC", "-EXECABORT Transaction discarded").await;
    client.until("\r\n").await;
    client.ask("EXEC", "-ERR EXEC without MULTI\r\n").await;
}

#[tokio::test(start_paused = true)]
async fn only_a_large_transaction_must_end_in_time() {
    let mut small = Client::new();
    let mut large = Client::new();
    let long = format!("ECHO {}", "x".repeat(16_000));
    small.ask("MULTI\r\nPING", "+OK\r\n+QUEUED\r\n").await;
    large.ask(&format!("MULTI\r\n{long}\r\n{long}"), "+OK\r\n+QUEUED\r\n+QUEUED\r\n").await;
    let start = Instant::now();

    tokio::time::sleep(TIMEOUTS.stalled / 2).await;
    large.ask("PING", "+QUEUED\r\n").await;
    assert_eq!((large.rest().await.as_str(), start.elapsed().as_secs()), ("", TIMEOUTS.stalled.as_secs()));

    tokio::time::sleep(TIMEOUTS.idle).await;
    small.ask("EXEC", "*1\r\n+PONG\r\n").await;
}
