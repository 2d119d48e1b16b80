use std::time::Duration;

use spillgate_client::{Check, Client, Error, Mode, Rule, Unavailable};
use spillgate_client_tests::{Daemon, TOKEN};

fn patient(daemon: &Daemon) -> Client {
    Client::new(&daemon.url).unwrap().token(TOKEN).timeout(Duration::from_secs(5)).unavailable(Unavailable::Error)
}

#[tokio::test]
async fn the_client_checks_refunds_and_resets_a_key() {
    let daemon = Daemon::start("api=3/h:3");
    let client = patient(&daemon);
    for remaining in [2, 1, 0] {
        let decision = client.check(&Check::new("api", "ann")).await.unwrap();
        assert_eq!((decision.allowed, decision.remaining), (true, remaining));
    }
    let denied = client.check(&Check::new("api", "ann").wait_ms(1).priority("normal")).await.unwrap();
    assert_eq!((denied.allowed, denied.reason.as_deref()), (false, Some("over_limit")));
    assert!(denied.retry_after_ms > Some(0));

    assert_eq!(client.refund("api", "ann", 2).await.unwrap().remaining, 2);
    let own = Rule { name: "own".into(), rate: "1/h".into(), ..Rule::default() };
    let both = [Check::new("api", "ann"), Check::new(own, "ann")];
    assert!(client.checks(&both, Mode::All).await.unwrap().allowed);
    assert!(!client.checks(&both, Mode::All).await.unwrap().allowed);
    let left = client.check(&Check::new("api", "ann").cost(0)).await.unwrap().remaining;
    assert_eq!(left, 1, "a batch that is denied takes nothing");
    assert_eq!(client.reset("api", "ann").await.unwrap().remaining, 3);
}

#[tokio::test]
async fn charges_a_cost_that_is_known_afterwards_in_full() {
    let daemon = Daemon::start("api=3/h:3");
    let charged = patient(&daemon).charge("api", "ann", 5).await.unwrap();
    assert_eq!((charged.allowed, charged.remaining), (true, -2));
    assert!(!patient(&daemon).check(&Check::new("api", "ann").cost(0)).await.unwrap().allowed);
}

#[tokio::test]
async fn count_includes_denied_requests() {
    let daemon = Daemon::start("api=3/h,algorithm=expiring-counter");
    for (allowed, used) in [(true, 2), (false, 4)] {
        let counted = patient(&daemon).count("api", "ann", 2).await.unwrap();
        assert_eq!((counted.decision.allowed, counted.used), (allowed, used));
    }
}

#[tokio::test]
async fn any_text_is_a_key_of_its_own() {
    let daemon = Daemon::start("api=1/h:1");
    let long = "x".repeat(1025);
    for key in [r#"a","cost":0,"b":""#, "a,b", "it's", "né\n\0", "\\", "", &long, &(long.clone() + "x")] {
        for allowed in [true, false] {
            let decision = patient(&daemon).check(&Check::new("api", key)).await.unwrap();
            assert_eq!(decision.allowed, allowed, "{key:?}");
        }
    }
}

#[tokio::test]
async fn the_client_follows_its_unavailable_setting_while_no_daemon_responds() {
    let mut dead = Daemon::start("api=1/h:1");
    dead.kill();
    let hanging = Daemon::start("api=1/h:1");
    hanging.hang();
    let lacking_the_limit = Daemon::without_share("other=1/h");
    for daemon in [&dead, &hanging, &lacking_the_limit] {
        let client = Client::new(&daemon.url).unwrap().token(TOKEN);
        let check = Check::new("api", "ann");
        let allowed = client.check(&check).await.unwrap();
        assert_eq!((allowed.allowed, allowed.reason.as_deref()), (true, Some("unavailable")));
        let denying = client.clone().unavailable(Unavailable::Deny);
        assert!(!denying.checks(std::slice::from_ref(&check), Mode::Each).await.unwrap().allowed);
        let error = client.unavailable(Unavailable::Error).check(&check).await.unwrap_err();
        assert!(matches!(error, Error::Unavailable(_)), "{error}");
    }
}

#[tokio::test]
async fn a_wrong_token_limit_or_url_returns_an_error() {
    let daemon = Daemon::start("api=1/h:1");
    let client = Client::new(&daemon.url).unwrap().timeout(Duration::from_secs(5));
    for (token, limit, told) in [("wrong", "api", "401"), (TOKEN, "apj", "apj")] {
        let error = client.clone().token(token).check(&Check::new(limit, "ann")).await.unwrap_err();
        assert!(matches!(error, Error::Refused { .. }) && error.to_string().contains(told), "{error}");
    }
    for wrong in ["127.0.0.1:8470", "localhost", "https://localhost", ""] {
        assert!(matches!(Client::new(wrong), Err(Error::Url(_))), "{wrong}");
    }
}
