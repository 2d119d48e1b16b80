//! Tests `INCREX`.

use super::*;

#[tokio::test]
async fn an_increment_is_applied_only_within_the_bound() {
    let mut client = Client::new();
    for (options, count, applied) in [
        ("BYINT 4 UBOUND 3 EX 3600 ENX", 0, 0),
        ("UBOUND 3 EX 3600 ENX", 1, 1),
        ("BYINT 3 UBOUND 3 EX 3600 ENX", 1, 0),
        ("enx px 3600000 ubound 3 byint 2", 3, 2),
        ("UBOUND 3 EX 3600 ENX", 3, 0),
        ("BYINT 0 UBOUND 3 EX 3600 ENX", 3, 0),
        // the count stays when the bound changes
        ("UBOUND 2 EX 3600 ENX", 3, 0),
        ("UBOUND 5 EX 3600 ENX", 4, 1),
    ] {
        client.ask(&format!("INCREX k {options}"), &format!("*2\r\n:{count}\r\n:{applied}\r\n")).await;
    }
    client.ask("INCREX other UBOUND 0 EX 1 ENX", "*2\r\n:0\r\n:0\r\n").await;
    client.ask("MULTI\r\nINCREX other UBOUND 1 EX 9 ENX\r\nEXEC", "+OK\r\n+QUEUED\r\n*1\r\n*2\r\n:1\r\n:1\r\n").await;
}

#[tokio::test]
async fn other_forms_of_increx_are_rejected_with_the_supported_form() {
    let mut client = Client::new();
    for (arguments, cause) in [
        ("", "without UBOUND"),
        ("k EX 1 ENX", "without UBOUND"),
        ("k UBOUND 1 ENX", "without EX or PX"),
        ("k UBOUND 1 EX 1", "without ENX"),
        ("k UBOUND 1 EX 1 ENX SATURATE", "\"SATURATE\" is not supported"),
        ("k BYFLOAT 1.5 UBOUND 1 EX 1 ENX", "\"BYFLOAT\" is not supported"),
        ("k BYINT -1 UBOUND 1 EX 1 ENX", "BYINT \"-1\" must be"),
        ("k UBOUND 1 EX 1 PX 1 ENX", "\"PX\" repeats"),
        ("k UBOUND 1 EX 0 ENX", "above 0"),
        ("k UBOUND 1 EX 99999999999999999 ENX", "from 0 to 3153600000"),
        ("k ENX EX 1 UBOUND", "UBOUND needs a value"),
    ] {
        client.send(format!("INCREX {arguments}\r\n")).await;
        let error = client.until("\r\n").await;
        assert!(error.starts_with("-ERR ") && error.contains(cause), "{arguments}: {error}");
        assert!(error.contains("INCREX key [BYINT n] UBOUND u EX seconds|PX milliseconds ENX"), "{error}");
    }
}
