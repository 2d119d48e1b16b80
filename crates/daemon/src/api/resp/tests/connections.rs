//! Tests pipelines, held replies, tokens, slow clients, and how connections end.

use super::*;

#[tokio::test]
async fn a_pipeline_is_answered_in_order_and_with_one_write() {
    let mut client = Client::new();
    let asked: String = (0..20).map(|i| format!("PING {i}\r\nCL.THROTTLE k 99 1 7200\r\n")).collect();
    client.send(&asked).await;
    for i in 0..20_usize {
        let number = i.to_string();
        let (left, reset) = (99 - i, 7200 * (i + 1));
        client
            .expect(&format!("${}\r\n{number}\r\n*5\r\n:0\r\n:100\r\n:{left}\r\n:-1\r\n:{reset}\r\n", number.len()))
            .await;
    }
    assert_eq!(client.writes.load(SeqCst), 1);
}

#[tokio::test]
async fn a_held_reply_delays_later_ones_and_held_replies_wait_together() {
    let mut client = Client::new();
    client.ask("SPILLGATE.CHECK quick a\r\nSPILLGATE.CHECK quick b\r\nPING", "*20\r\n$7\r\nallowed\r\n:1\r\n").await;
    client.until("+PONG\r\n").await;
    // both buckets are empty for a tenth of a second: the two checks wait together, and PONG waits behind them
    let start = Instant::now();
    client
        .send("ECHO x\r\nSPILLGATE.CHECK quick a WAIT 5000\r\nHELLO 3\r\nSPILLGATE.CHECK quick b WAIT 5000\r\nPING\r\n")
        .await;
    // this command comes while the checks wait
    tokio::task::yield_now().await;
    client.send("PING late\r\n").await;
    client.expect("$1\r\nx\r\n*20\r\n$7\r\nallowed\r\n:1\r\n").await;
    let seen = client.until("$4\r\nlate\r\n").await;
    let places = ["%7\r\n", "%10\r\n$7\r\nallowed\r\n#t\r\n", "+PONG\r\n"].map(|part| seen.find(part).expect(part));
    assert!(places.is_sorted(), "{seen}");
    assert!(start.elapsed() < Duration::from_secs(4), "held until the end of its time");
    // when the time is up, the check is denied
    client.send("SPILLGATE.CHECK quick a WAIT 20\r\n").await;
    client.expect("%10\r\n$7\r\nallowed\r\n#f\r\n").await;
}

#[tokio::test]
async fn a_client_that_closes_while_it_waits_is_not_charged() {
    let resp = resp(Readiness::Ready, None);
    let mut client = Client::of(&resp);
    client.ask("CL.THROTTLE k 0 1 3600", "*5\r\n:0\r\n:1\r\n:0\r\n:-1\r\n:3600\r\n").await;
    client.ask("SPILLGATE.CHECK quick k", "*20\r\n").await;
    client.send("SPILLGATE.CHECK quick k WAIT 60000\r\n").await;
    client.stream.shutdown().await.unwrap();
    // the client gets its reply, and then the connection ends
    let rest = client.rest().await;
    assert!(rest.contains("over_limit"), "{rest}");
    client.ended().await;
}

#[tokio::test]
async fn checks_that_wait_take_no_slot_and_end_with_their_connection() {
    let resp = resp_with(Readiness::Ready, None, 2);
    let (mut waiting, mut other) = (Client::of(&resp), Client::of(&resp));
    waiting.ask("SPILLGATE.CHECK api k 1000", "*20\r\n$7\r\nallowed\r\n:1\r\n").await;
    waiting.until("$6\r\nreason\r\n$-1\r\n").await;
    waiting.send("SPILLGATE.CHECK api k WAIT 60000\r\n".repeat(3)).await;
    while resp.api.driver.waiting_for(spillgate_core::decision::LimitRef::Named("api"), "k") < 3 {
        tokio::task::yield_now().await;
    }
    assert_eq!(resp.api.hold_permits.available_permits(), 2);
    other.ask("CL.THROTTLE k 0 1 3600", "*5\r\n:0\r\n").await;
    drop(waiting.stream);
    timeout(DEADLINE, waiting.served).await.unwrap().unwrap();
    assert!(resp.api.driver.crowds().is_empty());
}

#[tokio::test]
async fn a_client_without_the_token_can_do_nothing() {
    let resp = resp(Readiness::Ready, Some("s3cret"));
    let mut client = Client::of(&resp);
    for command in
        ["CL.THROTTLE k 2 1 60", "SPILLGATE.CHECK api k", "PING", "INFO", "COMMAND", "CLIENT ID", "CONFIG GET save"]
    {
        client.ask(command, "-NOAUTH Authentication required; send AUTH with an access token\r\n").await;
    }
    client.ask("HELLO 3", "-NOAUTH Authentication required; send HELLO 3 AUTH default ACCESS_TOKEN\r\n").await;
    client.ask("AUTH wrong", "-WRONGPASS invalid username-password pair; the password is an access token\r\n").await;
    client.ask("HELLO 3 AUTH default wrong", "-WRONGPASS invalid username-password pair\r\n").await;
    client.ask("AUTH default s3cret", "+OK\r\n").await;
    client.ask("PING", "+PONG\r\n").await;
    client.ask("RESET", "+RESET\r\n").await;
    client.ask("PING", "-NOAUTH").await;
    let mut client = Client::of(&resp);
    client.ask("HELLO 3 AUTH default s3cret SETNAME me", "%7\r\n").await;
    let mut client = Client::of(&resp);
    client.ask("AUTH s3cret", "+OK\r\n").await;
}

#[tokio::test]
async fn a_protocol_error_is_explained_and_ends_the_connection() {
    for (bytes, error) in [
        ("PING\r\n*1\r\n:1\r\nPING\r\n", "+PONG\r\n-ERR Protocol error: expected '$', got ':'\r\n"),
        ("*999999999\r\n", "-ERR Protocol error: invalid multibulk length, a command has at most 256 arguments\r\n"),
        (
            "POST /v1/check HTTP/1.1\r\n\r\nPING\r\n",
            "-ERR Protocol error: this is HTTP, and here the Redis protocol is spoken\r\n",
        ),
    ] {
        let mut client = Client::new();
        client.send(bytes).await;
        assert_eq!(client.rest().await, error);
        drop(client.stream);
        timeout(DEADLINE, client.served).await.expect("still served").unwrap();
    }
    let mut client = Client::new();
    client.send("PING\r\nQUIT\r\nPING\r\n").await;
    assert_eq!(client.rest().await, "+PONG\r\n+OK\r\n");
}

#[tokio::test(start_paused = true)]
async fn a_partial_command_times_out_and_an_idle_client_stays_connected() {
    let start = Instant::now();
    let mut silent = Client::new();
    assert_eq!((silent.rest().await.as_str(), start.elapsed().as_secs()), ("", 75));
    let start = Instant::now();
    let mut slow = Client::new();
    slow.ask("PING", "+PONG\r\n").await;
    tokio::time::sleep(Duration::from_secs(3600)).await;
    slow.ask("PING", "+PONG\r\n").await;
    let asked = Instant::now();
    slow.send("*1\r\n$4\r\n").await;
    for byte in ["P", "I"] {
        tokio::time::sleep(Duration::from_secs(4)).await;
        slow.send(byte).await;
    }
    assert_eq!(slow.rest().await, "");
    assert_eq!((asked.elapsed().as_secs(), start.elapsed().as_secs()), (10, 3610));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_does_not_read_gets_no_more_replies_and_is_disconnected() {
    let resp = resp(Readiness::Ready, None);
    let (mut stream, other) = duplex(1000);
    let (_shutdown, seen) = watch::channel(false);
    let served = tokio::spawn(resp.clone().serve(other, Remote::default(), seen, TIMEOUTS));
    let start = Instant::now();
    // each reply is about a hundred times as long as its command
    let sent = async {
        let mut sent = 0;
        while stream.write_all(b"COMMAND\r\n").await.is_ok() {
            sent += 1;
        }
        sent
    };
    let sent: usize = timeout(DEADLINE * 10, sent).await.expect("never refused");
    timeout(DEADLINE, served).await.expect("still served").unwrap();
    assert_eq!(start.elapsed().as_secs(), 75);
    // the daemon reads one buffer of commands, and the stream holds some more; the rest is not accepted
    assert!(sent * 9 < (connection_input_max() + 2000), "{sent} commands were taken");
}

const fn connection_input_max() -> usize {
    super::super::wire::COMMAND_BYTES_MAX
}

#[tokio::test]
async fn a_shutdown_disconnects_idle_clients_and_answers_waiting_ones() {
    let resp = resp(Readiness::Ready, None);
    let (mut idle, mut waiting) = (Client::of(&resp), Client::of(&resp));
    idle.ask("PING", "+PONG\r\n").await;
    waiting.ask("SPILLGATE.CHECK quick k", "*20\r\n").await;
    waiting.send("SPILLGATE.CHECK quick k WAIT 60000\r\nSPILLGATE.CHECK quick k WAIT 60000\r\n").await;
    // until both checks wait
    while resp.counts.commands().nth(2) != Some(("spillgate.check", 3)) {
        tokio::task::yield_now().await;
    }
    resp.api.driver.respond_to_waiting();
    for client in [&idle, &waiting] {
        client.shutdown.send(true).unwrap();
    }
    assert_eq!(idle.rest().await, "");
    let rest = waiting.rest().await;
    assert_eq!(rest.matches("$7\r\nallowed").count(), 3, "{rest}");
    idle.ended().await;
    waiting.ended().await;
    assert_eq!(resp.counts.open(), 0);
}

#[tokio::test]
async fn commands_errors_and_connections_are_counted() {
    let resp = resp(Readiness::Ready, None);
    let mut client = Client::of(&resp);
    client.send("CL.THROTTLE k 1 1 60\r\nTHROTTLE k 1 1 60\r\nTHROTTLE k\r\nSPILLGATE.CHECK api k\r\nFOO\r\nPING\r\nPING end\r\n").await;
    client.until("end\r\n").await;
    let counts: Vec<_> = resp.counts.commands().collect();
    assert_eq!(counts, [("cl.throttle", 1), ("throttle", 2), ("spillgate.check", 1), ("increx", 0), ("other", 3)]);
    assert_eq!((resp.counts.errors(), resp.counts.open()), (2, 1));
    client.send("INFO\r\n").await;
    client.expect("$").await;
}
