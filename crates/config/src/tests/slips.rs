//! `--limit` beside a file, and the unit `M`.

use spillgate_core::limit::Limit;

use super::{read, read_with};
use crate::{Config, Overrides, parse_limits};

fn file(settings: &str) -> String {
    format!("[[limit]]\nname = 'm'\n{}", settings.replace("; ", "\n"))
}

fn flags(flag: &str) -> Overrides {
    Overrides::of_limits(&[parse_limits(flag).unwrap()])
}

fn limit(config: &Config) -> &Limit {
    config.limits.find("m").unwrap()
}

#[test]
fn a_flag_with_a_rate_is_like_that_rate_in_the_file() {
    for (old, new, others) in [
        ("9/month", "5/month", "accuracy = 'strict'; timezone = 'Asia/Tokyo'; plan = [{ name = 'p' }]"),
        ("9/month", "5/year", "starts = '2026-01-31'; protect_usage = true; plan = [{ name = 'p', rate = '1/month' }]"),
        ("9/s", "5/m", "algorithm = 'leaky-bucket'; burst = 3; max_delay = '1s'"),
        ("9/s", "5/s", "max_overshoot = '1%'; confirm_wait = '1ms'; on_partition = 'deny'; enforce = false"),
        ("9/s", "5/s", "reserve = { low = 0.5 }; lease_ttl = '7s'; override = [{ key = 'k', burst = 1 }]"),
        ("9/s", "5/month", "ban = { after = 1, for = ['1h', '2h'] }; secret = true"),
    ] {
        let flagged = read_with(&file(&format!("rate = '{old}'; {others}")), &flags(&format!("m={new}"))).unwrap();
        assert_eq!(limit(&flagged), limit(&read(&file(&format!("rate = '{new}'; {others}")))), "{others}");
    }
}

#[test]
fn a_flag_changes_what_it_names_and_what_cannot_stay() {
    for (settings, flag, result) in [
        ("rate = '9/s'; burst = 20", "m=5/s:7", "rate = '5/s'; burst = 7"),
        ("rate = '9/s'; algorithm = 'fixed-window'", "m=5/s:7", "rate = '5/s'; burst = 7"),
        ("rate = '9/s'; burst = 20", "m=unlimited", "rate = 'unlimited'"),
        ("rate = '9/s'; burst = 20", "m=5/s,algorithm=fixed-window", "rate = '5/s'; algorithm = 'fixed-window'"),
        ("rate = '9/s'; max_overshoot = '1%'", "m=5/s,accuracy=bounded", "rate = '5/s'; max_overshoot = '1%'"),
        ("rate = '9/s'; max_overshoot = '1%'", "m=5/s,accuracy=strict", "rate = '5/s'; accuracy = 'strict'"),
        ("rate = '9/s'; on_partition = 'deny'", "m=5/s,on-partition=share", "rate = '5/s'; on_partition = 'share'"),
        ("rate = '9/month'; history = 3", "m=5/d", "rate = '5/d'; algorithm = 'calendar-window'; history = 3"),
        ("concurrency = 2; lease_ttl = '7s'", "m=5 at once", "concurrency = 5; lease_ttl = '7s'"),
        ("concurrency = 2", "m=5/s", "rate = '5/s'"),
        ("rate = '9/s'; accuracy = 'strict'", "other=5/s,accuracy=gossip", "rate = '9/s'; accuracy = 'strict'"),
    ] {
        let flagged = read_with(&file(settings), &flags(flag)).unwrap();
        assert_eq!(limit(&flagged), limit(&read(&file(result))), "{settings} with {flag}");
    }
}

#[test]
fn a_flag_that_does_not_fit_the_file_or_loses_usage_is_rejected() {
    let monthly = file("rate = '9/month'");
    for (flag, part) in [
        ("m=5/d", "only 1 day after a period ends, instead of 1 month; keep the file's period"),
        ("m=5/s,algorithm=token-bucket", "is no longer kept"),
        ("m=5/s:7", "burst 7 has no meaning for calendar-window"),
    ] {
        let error = read_with(&monthly, &flags(flag)).unwrap_err().to_string();
        assert!(error.starts_with("--limit: ") && error.contains(part), "{error}");
    }

    assert!(read_with(&monthly, &Overrides { is_trial: true, ..flags("m=5/d") }).is_ok());
}

#[test]
fn a_flag_keeps_the_algorithm_of_a_rule_for_envoy() {
    let directory = tempfile::tempdir().unwrap();
    let [rules, file] = ["edge.yaml", "a.toml"].map(|name| directory.path().join(name));
    std::fs::write(rules, "domain: edge\ndescriptors: [{key: a, rate_limit: {unit: day, requests_per_unit: 7}}]")
        .unwrap();
    std::fs::write(&file, "[envoy]\nrules = ['edge.yaml']").unwrap();

    let config = Config::load(Some(&file), &flags("edge:a=9/d")).unwrap();
    let rule = config.limits.find("edge:a").unwrap().rule();
    assert_eq!((rule.algorithm().as_str(), rule.capacity()), ("fixed-window", 9));
}

#[test]
fn a_capital_m_in_any_duration_or_rate_is_an_error_with_its_line() {
    let text = "node = { data_dir = 'd', snapshot_interval = '1M' }\n[[limit]]\nname = 'm'\nrate = '5M/M'\n\
        lease_ttl = '2 M'\nban = { after = 1, for = ['10m', '6M'], forget = '1M' }\n";

    let errors = read_with(text, &Overrides::default()).unwrap_err().to_string();
    for start in [
        "dir/spillgate.toml:1: node.snapshot_interval \"1M\" has the unit M,",
        "dir/spillgate.toml:4: limit \"m\": rate \"5M/M\" has the unit M,",
        "dir/spillgate.toml:5: limit \"m\": lease_ttl \"2 M\" has the unit M,",
        "dir/spillgate.toml:6: limit \"m\": ban.for \"6M\" has the unit M,",
        "dir/spillgate.toml:6: limit \"m\": ban.forget \"1M\" has the unit M,",
    ] {
        assert!(errors.lines().any(|line| line.starts_with(start)), "{start} in {errors}");
    }
}
