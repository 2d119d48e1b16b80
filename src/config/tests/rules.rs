//! Tests of `[[rule]]`: accepted rules, and every kind of mistake.

use super::read;
use super::refused::refused;
use crate::gateways::{AddressLists, GatewayRule, Key, Part, PathPattern, RuleLimit, Unavailable};

/// Returns a file with a rule on lines 4 to 6. Line 6 contains `counted`, and `more` starts on line 7.
fn rule(counted: &str, more: &str) -> String {
    format!("[[limit]]\nname = 'api'\nrate = '5/s'\n[[rule]]\nname = 'web'\nlimits = [{{ {counted} }}]\n{more}\n")
}

#[test]
fn a_rule_has_its_defaults() {
    let config = read(&rule("limit = 'api'", ""));
    let counted = RuleLimit {
        is_secret: false,
        limit: "api".to_owned(),
        key: Key(vec![vec![Part::Address]]),
        plan: None,
        cost: 1,
        methods: Vec::new(),
        path: None,
    };
    let expected = GatewayRule {
        limits: vec![counted],
        trusted_hops: 1,
        deny_status: 429,
        unavailable: Unavailable::Allow,
        public: false,
        addresses: AddressLists::default(),
        allows_preflights: false,
    };
    assert_eq!(config.gateways.rules["web"], expected);
    assert_eq!(config.gateways.missing_limits(&config.limits).next(), None);
}

#[test]
fn a_rule_says_whom_and_what_it_counts() {
    let config = read(
        "[[rule]]
        name = 'web'
        deny_status = 403
        unavailable = 'deny'
        trusted_hops = 2
        public = true
          [[rule.limits]]
          limit = 'later'
          key = ['header:X-Api-Key', ['text:a', 'path'], 'address']
          cost = 0
          method = ['POST', 'purge']
          path = '/files/*'",
    );
    let rule = &config.gateways.rules["web"];
    assert_eq!((rule.deny_status, rule.unavailable, rule.trusted_hops, rule.public), (403, Unavailable::Deny, 2, true));
    let [counted] = rule.limits.as_slice() else { panic!("{rule:?}") };
    let header = Part::Header("x-api-key".parse().unwrap());
    let key = vec![vec![header], vec![Part::Text("a".to_owned()), Part::Path], vec![Part::Address]];
    assert_eq!((&counted.key, counted.cost), (&Key(key), 0));
    assert_eq!(
        (&counted.methods[..], &counted.path),
        (&["POST".into(), "purge".into()][..], &Some(PathPattern::new("/files/*")))
    );
    // callers may set the limit while the node runs
    assert_eq!(config.gateways.missing_limits(&config.limits).collect::<Vec<_>>(), [("web", "later")]);
    assert!(config.to_string().contains("rule     web: later (no such limit)\n"), "{config}");
}

#[test]
fn mistakes_in_rules_name_their_line() {
    refused("[[rule]]\nname = 'web'", 1, &["rule \"web\": limits is missing"]);
    refused("[[rule]]\nlimits = [{ limit = 'a' }]", 1, &["rule #1: name is missing"]);
    refused("[[rule]]\nname = 'web'\nlimits = []", 3, &["rule \"web\": limits is empty"]);
    refused("[[rule]]\nname = 'web'\nlimits = ['api']", 3, &["write limits = [{ limit = \"api\" }]"]);
    refused(
        "[[rule]]\nname = 'a/b'\nlimits = [{ limit = 'a' }]",
        2,
        &["rule \"a/b\": the name must be 1 to 128 letters"],
    );
    refused(&rule("key = ['address']", ""), 6, &["rule \"web\" limits #1: limit is missing"]);
    let api = |more: &str| rule(&format!("limit = 'api', {more}"), "");
    for part in ["'ip'", "5", "[]", "['address', 'x']", "'header:a b'"] {
        refused(
            &api(&format!("key = ['address', {part}]")),
            6,
            &["limits \"api\": key item", part, "\"header:NAME\", \"address\""],
        );
    }
    refused(&api("key = 'address'"), 6, &["key 'address' must be a list like"]);
    refused(&api("key = []"), 6, &["limits \"api\": key is empty"]);
    refused(&api("method = ['A B']"), 6, &["method item 'A B' must be a method like \"POST\""]);
    refused(&api("path = 'files/*'"), 6, &["path \"files/*\" must begin with / or *"]);
    refused(&api("cost = 6"), 6, &["cost 6 is above the capacity 5 of limit \"api\""]);
    refused(&api("costs = 6"), 6, &["costs is not a known key; did you mean \"cost\"?"]);
    refused(
        &rule("limit = 'api'", "deny_status = 200"),
        7,
        &["rule \"web\": deny_status 200 must be a whole number from 400 to 599"],
    );
    refused(&rule("limit = 'api'", "unavailable = 'alow'"), 7, &["did you mean \"allow\"?"]);
    refused(&rule("limit = 'api'", "trusted_hops = 0"), 7, &["trusted_hops 0 must be a whole number from 1 to 32"]);
    let twice = rule("limit = 'api'", "[[rule]]\nname = 'web'\nlimits = [{ limit = 'api' }]");
    refused(&twice, 8, &["the name \"web\" stands already on line 5"]);
}

#[test]
fn a_pattern_that_cannot_match_is_noted_and_the_rule_is_kept() {
    for (setting, advice) in [
        ("path = '/search?q=*'", "without their query"),
        ("path = '/users/:id'", "no placeholders"),
        ("path = '/users/{id}/*'", "no placeholders"),
        ("path = '/(login|signup)'", "not a regular expression"),
        ("path = '/login$'", "not a regular expression"),
        ("path = '/login, /signup'", "one entry for each path"),
        ("method = ['GET', '!OPTIONS']", "list the methods"),
        ("method = ['GET|POST']", "list the methods"),
        ("method = ['*']", "leave method out"),
        ("method = ['Any']", "leave method out"),
    ] {
        let gateways = read(&rule(&format!("limit = 'api', {setting}"), "")).gateways;
        let [dead] = gateways.dead_patterns.as_slice() else { panic!("{setting}: {gateways:?}") };
        assert!(dead.starts_with("dir/spillgate.toml:6: ") && dead.contains(advice), "{dead}");
        assert_eq!(gateways.rules["web"].limits.len(), 1);
    }
    let good = rule("limit = 'api', path = '/v1/jobs/*:cancel', method = ['M-SEARCH', 'purge']", "");
    assert_eq!(read(&good).gateways.dead_patterns, [""; 0]);
}
