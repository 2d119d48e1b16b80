//! Tests of rates and durations as text, and of a rate's arithmetic.

use proptest::prelude::*;

use super::*;

const DAY: Nanos = Nanos::from_secs(86_400);

#[test]
fn reads_every_form_of_a_rate() {
    for (text, tokens, period) in [
        ("100/s", 100, Nanos::SECOND),
        ("5000/m", 5000, Nanos::from_secs(60)),
        ("5000/min", 5000, Nanos::from_secs(60)),
        ("1000/h", 1000, Nanos::from_secs(3600)),
        ("10/10s", 10, Nanos::from_secs(10)),
        ("1M/d", 1_000_000, DAY),
        ("2k/s", 2_000, Nanos::SECOND),
        ("2K/s", 2_000, Nanos::SECOND),
        ("1G/d", 1_000_000_000, DAY),
        ("1_000_000/s", 1_000_000, Nanos::SECOND),
        ("3/1.5s", 3, Nanos::from_millis(1500)),
        ("1/ms", 1, Nanos::from_millis(1)),
        ("1/0.001s", 1, Nanos::from_millis(1)),
        ("1/36500d", 1, PERIOD_MAX),
        ("1000G/s", CAPACITY_MAX, Nanos::SECOND),
        (" 7 / 2m ", 7, Nanos::from_secs(120)),
        ("100/sec", 100, Nanos::SECOND),
        ("100/second", 100, Nanos::SECOND),
        ("1/minute", 1, Nanos::from_secs(60)),
        ("5/hour", 5, Nanos::from_secs(3600)),
        ("10000/day", 10_000, DAY),
        ("5/week", 5, Nanos::from_secs(7 * 86_400)),
        ("5/15m", 5, Nanos::from_secs(900)),
        ("5 per 15 minutes", 5, Nanos::from_secs(900)),
        ("5 Per 1h 30m", 5, Nanos::from_secs(5400)),
        ("100 per second", 100, Nanos::SECOND),
        ("100 rps", 100, Nanos::SECOND),
        ("6krpm", 6_000, Nanos::from_secs(60)),
        ("10r/s", 10, Nanos::SECOND),
        ("1k requests / min", 1_000, Nanos::from_secs(60)),
        ("100/S", 100, Nanos::SECOND),
        ("5/MIN", 5, Nanos::from_secs(60)),
        ("5 RPM", 5, Nanos::from_secs(60)),
        ("5M/m", 5_000_000, Nanos::from_secs(60)),
        ("1 k/s", 1_000, Nanos::SECOND),
        ("10_000/s", 10_000, Nanos::SECOND),
        ("10,000/s", 10_000, Nanos::SECOND),
        ("1,000,000/d", 1_000_000, DAY),
        ("1.5k/s", 1_500, Nanos::SECOND),
        ("1,234.50k/s", 1_234_500, Nanos::SECOND),
        ("100.0/s", 100, Nanos::SECOND),
        ("\u{a0}7\u{a0}/\u{a0}s", 7, Nanos::SECOND),
    ] {
        assert_eq!(text.parse::<Rate>(), Rate::new(tokens, period), "{text}");
        assert!(text.parse::<Rate>().is_ok(), "{text}");
    }
}

#[test]
fn rejects_what_is_not_a_rate() {
    for text in ["", "/", "100", "100s", "/s", "100/", "x/s", "-1/s", "+1/s", "_/s", "k/s", "1kk/s", "1m/s", "1M k/s"] {
        assert_eq!(text.parse::<Rate>(), Err(RateError::Rate(text.to_owned())), "{text:?}");
    }
    for text in ["1/x", "1/1", "1/1x", "1/-1s", "1/.5s", "1/1.s", "1/1/s", "1/1s 1", "1/é", "é/s", "1é/s", "per", "rps"]
    {
        assert_eq!(text.parse::<Rate>(), Err(RateError::Rate(text.to_owned())), "{text:?}");
    }
    for text in [",1/s", "1,/s", "1./s", ".5/s", "1,0000,000/s", "1.000.000/s", "1..5/s", "1 000/s", "1000,000.5.5/s"] {
        assert_eq!(text.parse::<Rate>(), Err(RateError::Rate(text.to_owned())), "{text:?}");
    }
}

#[test]
fn fractions_of_a_token_are_rejected_with_valid_alternatives() {
    for (text, fix) in [
        ("1.234/s", r#""1234/s" or "617/500s""#),
        ("100.000/m", r#""100000/m" or "100/m""#),
        ("1.234k/s", r#""1234000/s" or "1234/s""#),
        ("1,5/s", r#""15/s" or "3/2s""#),
        ("1.5/s", r#""3/2s""#),
        ("0.5 per minute", r#""1/2m""#),
        ("1.0005k/s", r#""2001/2s""#),
    ] {
        let error = text.parse::<Rate>().unwrap_err().to_string();
        assert_eq!(error, format!("rate {text:?} must give a whole number of tokens: write {fix}"));
        for fix in fix.split(" or ") {
            assert!(fix.trim_matches('"').parse::<Rate>().is_ok(), "{fix}");
        }
    }
}

#[test]
fn months_and_years_are_rejected_with_their_length_in_days() {
    for (text, months, shown) in [
        ("100k/month", 1, "100000/month"),
        ("1000 per Year", 12, "1000/year"),
        ("5/2 Months", 2, "5/2months"),
        ("0/3mo", 3, "0/quarter"),
        ("1/100y", 1200, "1/1200months"),
    ] {
        let rate: Rate = text.parse().unwrap();
        assert_eq!((rate.months(), rate.to_string().as_str(), shown.parse()), (months, shown, Ok(rate)));
    }
    for text in ["1/0 months", "1/101y", "1/1.5 months", "1/1 month 2d", "1/18446744073709551615y"] {
        assert!(text.parse::<Rate>().is_err(), "{text:?}");
    }
    let error = parse_duration("1 month").unwrap_err().to_string();
    assert_eq!(error, r#""1 month" has no fixed length: write 30d for a month, 365d for a year"#);
}

#[test]
fn rejects_tokens_and_periods_out_of_range() {
    for text in ["1000000000001/s", "1001G/s", "99999999999999999999/s", "18446744073709551615M/s"] {
        assert_eq!(text.parse::<Rate>(), Err(RateError::Tokens(text.to_owned())), "{text:?}");
    }
    for text in ["1/0", "1/0s", "1/1µs", "1/999us", "1/999999ns", "1/36501d", "1/999999999d", "1/99999999999999999999s"]
    {
        assert_eq!(text.parse::<Rate>(), Err(RateError::Period(text.to_owned())), "{text:?}");
    }
    assert_eq!(Rate::new(0, Nanos::SECOND), Err(RateError::Tokens("0/1s".to_owned())));
    assert_eq!(Rate::new(1, Nanos(PERIOD_MIN.0 - 1)), Err(RateError::Period("1/999999ns".to_owned())));
    assert!(Rate::new(1, PERIOD_MIN).is_ok());
    assert!(Rate::new(1, Nanos(PERIOD_MAX.0 + 1)).is_err());
}

#[test]
fn errors_say_what_is_allowed_and_stay_short() {
    let error = |text: &str| text.parse::<Rate>().unwrap_err().to_string();
    assert_eq!(error("1/36501d"), r#"the period of rate "1/36501d" must be from 1ms to 36500d"#);
    assert_eq!(error("1001G/s"), r#"rate "1001G/s" must give from 1 to 1000000000000 tokens a period"#);
    assert!(error("x").contains(r#""x" is not like "100/s""#));
    for text in ["9".repeat(1 << 20) + "/s", "1/".to_owned() + &"9".repeat(1 << 20) + "s", "x".repeat(1 << 20)] {
        assert!(error(&text).len() < 256);
        assert!(parse_duration(&text).unwrap_err().to_string().len() < 256);
    }
}

#[test]
fn reads_every_form_of_a_duration() {
    for (text, nanos) in [
        ("0", 0),
        ("0s", 0),
        ("7ns", 7),
        ("7us", 7_000),
        ("10ms", 10_000_000),
        ("1.5s", 1_500_000_000),
        ("0.000000001s", 1),
        ("1m", 60_000_000_000),
        ("1min", 60_000_000_000),
        ("2h", 7_200_000_000_000),
        ("1d", DAY.0),
        (" 1s ", 1_000_000_000),
        ("1 s", 1_000_000_000),
        ("1S", 1_000_000_000),
        ("15 Minutes", 900_000_000_000),
        ("1m30s", 90_000_000_000),
        ("1h 30m", 5_400_000_000_000),
        ("1 hour 1.5 sec", 3_601_500_000_000),
        ("2w", 14 * DAY.0),
        ("7µs", 7_000),
        ("7μs", 7_000),
        ("1_500ms", 1_500_000_000),
        ("10,000ms", 10_000_000_000),
        ("18446744073709551615ns", u64::MAX),
    ] {
        assert_eq!(parse_duration(text), Ok(Nanos(nanos)), "{text}");
    }
}

#[test]
fn zero_and_unlimited_are_rates() {
    for (text, shown) in [("0/s", "0/s"), ("0 per minute", "0/m"), ("0k/d", "0/d"), (" Unlimited ", "unlimited")] {
        let rate: Rate = text.parse().unwrap();
        assert_eq!((rate.to_string().as_str(), rate.is_blocked_or_unlimited()), (shown, true));
        assert_eq!(rate.is_blocked(), text.starts_with('0'));
        assert_eq!(shown.parse(), Ok(rate));
    }
    assert_eq!("0/ns".parse::<Rate>(), Err(RateError::Period("0/ns".to_owned())));
}

#[test]
fn a_capital_m_is_no_unit_of_time() {
    for text in ["5/M", " 5M / M ", "9 per M", "9/3M", "9/2 M", "0/M", "5/1h 30M"] {
        assert_eq!(text.parse::<Rate>(), Err(RateError::AmbiguousRate(text.to_owned())));
    }
    for text in ["1M", " 6 M ", "1h30M", "0.5M", "1M 5s"] {
        assert_eq!(parse_duration(text), Err(RateError::AmbiguousDuration(text.to_owned())));
    }
    assert_eq!("1M/month".parse(), Rate::monthly(1_000_000, 1));
    assert_eq!(parse_duration("1MS"), Ok(Nanos::from_millis(1)));
}

#[test]
fn rejects_what_is_not_a_duration() {
    for text in ["", "1", "00", "s", ".5s", "1.s", "1..5s", "1.5.5s", "-1s", "1x", "1.0000000001s", "1sé", "1,5s"] {
        assert_eq!(parse_duration(text), Err(RateError::Duration(text.to_owned())), "{text:?}");
    }
    for text in ["1m30", "30s1m", "1m30m", "1h,30m", "1s-1ms", "1 000s"] {
        assert_eq!(parse_duration(text), Err(RateError::Duration(text.to_owned())), "{text:?}");
    }
    for text in ["18446744073709551616ns", "213504d", "99999999999999999999s", "213503d 24h"] {
        assert_eq!(parse_duration(text), Err(RateError::TooLong(text.to_owned())), "{text:?}");
    }
    assert!(parse_duration("213503d").is_ok());
}

#[test]
fn shows_a_rate_as_it_is_written() {
    for text in ["100/s", "5000/m", "10/10s", "1000000/d", "3/1500ms", "1/ms", "1/11d", "1/366d"] {
        assert_eq!(text.parse::<Rate>().unwrap().to_string(), text);
    }
}

#[test]
fn the_time_for_tokens_is_rounded_up() {
    let rate = Rate::new(3, Nanos::SECOND).unwrap();
    assert_eq!(rate.time_for(1), Nanos(333_333_334));
    assert_eq!(rate.time_for(3), Nanos::SECOND);
    assert_eq!(rate.time_for(0), Nanos::ZERO);
    assert_eq!(Rate::new(1, PERIOD_MAX).unwrap().time_for(CAPACITY_MAX), Nanos::MAX);
    assert!((Rate::new(1, DAY).unwrap().per_second() - 1.0 / 86_400.0).abs() < 1e-15);
}

proptest! {
    #[test]
    fn shown_rates_parse_back(tokens in 1..=CAPACITY_MAX, period in PERIOD_MIN.0..=PERIOD_MAX.0, size in 0usize..7) {
        let size = [1, 1_000, 1_000_000, 1_000_000_000, 60_000_000_000, 3_600_000_000_000, DAY.0][size];
        let rate = Rate::new(tokens, Nanos((period / size * size).max(size.max(PERIOD_MIN.0)))).unwrap();
        prop_assert_eq!(rate.to_string().parse::<Rate>(), Ok(rate));
    }

    #[test]
    fn parsing_never_panics(text in "\\PC*", number in "[0-9_., kMG]{0,24}", unit in "[0-9., a-zµ]{0,24}") {
        for text in [text, format!("{number}/{unit}"), format!("{number}{unit}"), format!("{number}rps")] {
            if let Ok(rate) = text.parse::<Rate>() {
                prop_assert!(rate.is_blocked_or_unlimited() || (1..=CAPACITY_MAX).contains(&rate.tokens()));
                prop_assert!((PERIOD_MIN..=PERIOD_MAX).contains(&rate.period()));
            }
            let _ = parse_duration(&text);
        }
    }

    #[test]
    fn the_time_for_tokens_is_the_shortest(tokens in 1..=CAPACITY_MAX, period in PERIOD_MIN.0..=PERIOD_MAX.0, n in 1..=CAPACITY_MAX) {
        let rate = Rate::new(tokens, Nanos(period)).unwrap();
        let time = rate.time_for(n);
        if time < Nanos::MAX {
            let tokens_in = |time: u64| u128::from(tokens) * u128::from(time) / u128::from(period);
            prop_assert!(tokens_in(time.0) >= n.into());
            prop_assert!(tokens_in(time.0 - 1) < n.into());
        }
    }
}
