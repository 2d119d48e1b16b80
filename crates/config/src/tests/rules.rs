//! Tests of `[[rule]]`: accepted rules, and every kind of error.

use spillgate_gateways::{
    AddressLists, Addressing, Condition, Denial, GatewayRule, Key, KeyForm, Part, Prefixes, RuleLimit, Unavailable,
};

use super::read;
use super::rejected::rejected;

/// Returns a file with a rule on lines 4 to 6. Line 6 contains `counted`, and `more` starts on line 7.
fn rule(counted: &str, more: &str) -> String {
    format!("[[limit]]\nname = 'api'\nrate = '5/s'\n[[rule]]\nname = 'web'\nlimits = [{{ {counted} }}]\n{more}\n")
}

#[test]
fn a_rule_has_its_defaults() {
    let config = read(&rule("limit = 'api'", ""));
    let counted = RuleLimit {
        secret: None,
        limit: "api".to_owned(),
        key: Key(vec![vec![Part::Address]]),
        key_form: KeyForm { prefixes: Prefixes { ipv4: 32, ipv6: 64 }, among_networks: false },
        plan: None,
        priority: None,
        cost: 1,
        scope: Condition::default(),
        when: Vec::new(),
        unless: Vec::new(),
        status: None,
    };
    let expected = GatewayRule {
        limits: vec![counted],
        addressing: Addressing { trusted_hops: 1, ..Addressing::default() },
        delays: None,
        denial: Denial { status: 429.try_into().unwrap(), ..Denial::default() },
        unavailable: Unavailable::Allow,
        public: false,
        addresses: AddressLists::default(),
        allows_preflights: false,
    };
    assert_eq!(config.gateways.rules["web"], expected);
    assert_eq!(config.gateways.missing_limits(&config.limits).next(), None);
}

#[test]
fn the_settings_of_a_rule_and_its_entries_are_read() {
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
    assert_eq!(
        (rule.denial.status.as_u16(), rule.unavailable, rule.addressing.trusted_hops, rule.public),
        (403, Unavailable::Deny, 2, true)
    );
    let [counted] = rule.limits.as_slice() else { panic!("{rule:?}") };
    let header = Part::Header("x-api-key".parse().unwrap());
    let key = vec![vec![header], vec![Part::Text("a".to_owned()), Part::Path], vec![Part::Address]];
    assert_eq!((&counted.key, counted.cost), (&Key(key), 0));
    assert_eq!(counted.scope.to_string(), r#"method = ["POST", "purge"] and path = "/files/*""#);
    // callers may set the limit while the node runs
    assert_eq!(config.gateways.missing_limits(&config.limits).collect::<Vec<_>>(), [("web", "later")]);
    assert!(config.to_string().contains("rule     web: later (no such limit)\n"), "{config}");
}

#[test]
fn errors_in_rules_name_their_line() {
    rejected("[[rule]]\nname = 'web'", 1, &["rule \"web\": limits is missing"]);
    rejected("[[rule]]\nlimits = [{ limit = 'a' }]", 1, &["rule #1: name is missing"]);
    rejected("[[rule]]\nname = 'web'\nlimits = []", 3, &["rule \"web\": limits is empty"]);
    rejected("[[rule]]\nname = 'web'\nlimits = ['api']", 3, &["write limits = [{ limit = \"api\" }]"]);
    rejected(
        "[[rule]]\nname = 'a/b'\nlimits = [{ limit = 'a' }]",
        2,
        &["rule \"a/b\": the name must be 1 to 128 letters"],
    );
    rejected(&rule("key = ['address']", ""), 6, &["rule \"web\" limits #1: limit is missing"]);

    let api = |more: &str| rule(&format!("limit = 'api', {more}"), "");
    for part in ["'ip'", "5", "[]", "['address', 'x']", "'header:a b'"] {
        rejected(
            &api(&format!("key = ['address', {part}]")),
            6,
            &["limits \"api\": key item", part, "\"header:NAME\", \"address\""],
        );
    }
    rejected(&api("key = 'address'"), 6, &["key 'address' must be a list like"]);
    rejected(&api("key = []"), 6, &["limits \"api\": key is empty"]);
    rejected(&api("method = ['A B']"), 6, &["method item 'A B' must be a method like \"POST\""]);
    rejected(&api("path = 'files/*'"), 6, &["path \"files/*\" must begin with / or *"]);
    rejected(&api("cost = 6"), 6, &["cost 6 is above the capacity 5 of limit \"api\""]);
    rejected(&api("costs = 6"), 6, &["costs is not a known key; did you mean \"cost\"?"]);

    rejected(
        &rule("limit = 'api'", "deny_status = 200"),
        7,
        &["rule \"web\": deny_status 200 must be a whole number from 400 to 599"],
    );
    rejected(&rule("limit = 'api'", "unavailable = 'alow'"), 7, &["did you mean \"allow\"?"]);
    rejected(&rule("limit = 'api'", "trusted_hops = 0"), 7, &["trusted_hops 0 must be a whole number from 1 to 32"]);
    let twice = rule("limit = 'api'", "[[rule]]\nname = 'web'\nlimits = [{ limit = 'api' }]");
    rejected(&twice, 8, &["the name \"web\" stands already on line 5"]);
}

#[test]
fn a_pattern_that_cannot_match_is_rejected() {
    for (setting, advice) in [
        ("path = '/search?q=*'", "without their query"),
        ("path = '/users/:id'", "no placeholders"),
        ("path = '/users/{id}/*'", "no placeholders"),
        ("path = '/(login|signup)'", "not a regular expression"),
        ("path = '/login$'", "not a regular expression"),
        ("path = '/login, /signup'", "one entry for each path"),
        ("method = ['GET', '!OPTIONS']", "list the methods"),
        ("method = ['GET|POST']", "list the methods"),
        ("path = ['/a', '/b?c']", "without their query"),
        ("unless = { path = '/users/:id' }", "no placeholders"),
        ("when = { method = 'GET, POST' }", "list the methods"),
        ("when = { host = 'shop.test:8080' }", "without a scheme, a port"),
        ("when = { 'header:x-user' = '' }", "under unless"),
        ("when = { 'header:user-agent' = '.*bot.*' }", "not a regular expression"),
        ("when = { 'header:user-agent' = 'AlphaBot|BetaBot' }", "not a regular expression"),
        ("when = { host = 'shop[0-9]+.test' }", "not a regular expression"),
        ("method = ['PSOT']", "did you mean \"POST\"?"),
        ("when = { method = 'pots' }", "did you mean \"POST\"?"),
        ("method = ['*']", "leave method out"),
        ("method = ['Any']", "leave method out"),
    ] {
        rejected(&rule(&format!("limit = 'api', {setting}"), ""), 6, &["matches no request", advice]);
    }

    let good = rule("limit = 'api', path = '/v1/jobs/*:cancel', method = ['M-SEARCH', 'purge', 'LIST']", "");
    read(&good);
}

#[test]
fn errors_in_conditions_name_their_line() {
    for (setting, text) in [
        ("when = 'x-user'", "must be a table like"),
        ("when = {}", "when is empty"),
        ("unless = []", "unless is empty"),
        ("when = { user-agent = '*' }", "\"user-agent\" is no part of a request: write \"header:NAME\""),
        ("when = { 'text:a' = '*' }", "is no part of a request"),
        ("when = { 'query:page' = true }", "must be a pattern in quotes"),
        ("when = { host = [] }", "host is empty"),
        ("path = []", "path is empty"),
        ("unless = { path = 'static/*' }", "must begin with / or *"),
        ("unless = { address = '10.*' }", "address \"10.*\" must be an address or a network"),
    ] {
        rejected(&rule(&format!("limit = 'api', {setting}"), ""), 6, &[text]);
    }
}

#[test]
fn entries_that_can_charge_one_key_twice_get_a_warning() {
    for (first, second, warnings) in [
        ("key = ['header:x-user']", "key = ['address']", 1),
        ("key = ['header:x-user']", "key = ['cookie:sid']", 1),
        ("path = '/api/*'", "path = '*.json'", 1),
        ("path = '/api/*'", "path = ['/a', '/API']", 1),
        ("method = ['GET']", "when = [{ method = 'PUT' }, { method = 'head' }]", 1),
        ("when = { address = '10.0.0.0/8' }", "when = { address = '10.1.0.0/16' }", 1),
        ("when = { address = '10.0.0.0/8' }", "when = { address = '11.0.0.0/8' }", 0),
        ("cost = 1", "cost = 2", 0),
        ("key = ['host']", "key = ['address']", 0),
        ("path = '/api/*'", "path = '/files/*'", 0),
        ("path = '/api/v1/*'", "unless = { path = '/api/*' }", 0),
        ("method = ['GET']", "method = ['POST']", 0),
        ("when = { host = 'a.test' }", "when = { host = '*.a.test' }", 0),
        ("key = ['header:x-user'], when = { 'header:x-user' = '*' }", "key = ['address']", 0),
    ] {
        let config = read(&rule(&format!("limit = 'api', {first} }}, {{ limit = 'api', {second}"), ""));
        let found = config.to_string().matches("warning  dir/spillgate.toml:6: entries 1 and 2 can charge").count();
        assert_eq!(found, warnings, "{first} and {second}");
    }
}

#[test]
fn entries_that_can_bill_one_request_twice_are_rejected() {
    let text = rule("limit = 'api', path = '/api/*' }, { limit = 'api', path = '*.json'", "");
    rejected(&text.replace("5/s", "5/month"), 6, &["entries 1 and 2 can charge"]);
}

#[test]
fn a_near_miss_of_a_limit_is_rejected_and_another_name_is_not() {
    let file = |known: &str, named: &str| rule(&format!("limit = '{named}'"), "").replacen("api", known, 1);

    for (known, named) in [
        ("api", "apii"),
        ("api", "aip"),
        ("API", "api"),
        ("per-user", "per_user"),
        ("monthly", "montly"),
        ("v-1", "V_1"),
    ] {
        rejected(&file(known, named), 6, &[&format!("did you mean {known:?}? If you set it at run time")]);
    }
    for (known, named) in [
        ("a", "b"),
        ("login", "logout"),
        ("api-v1", "api-v2"),
        ("api-eu", "api-us"),
        ("plan-a", "plan-b"),
        ("monthly-free", "monthly-gold"),
    ] {
        assert!(read(&file(known, named)).to_string().contains("which is not in this file"), "{named}");
    }
}

#[test]
fn a_fixed_plan_must_be_one_of_its_limit() {
    let file = |entry| rule(entry, "").replacen("'5/s'", "'5/s'\nplan = [{ name = 'gold' }]", 1);

    rejected(&file("limit = 'api', plan = 'text:glod'"), 7, &["has no plan \"glod\"; it has gold: correct"]);
    read(&file("limit = 'api', plan = 'text:Gold'"));
    read(&file("limit = 'later', plan = 'text:glod'"));
}

#[test]
fn a_rule_with_a_leaky_bucket_must_say_whether_it_delays() {
    let leaky = |entry, more| rule(entry, more).replace("rate", "algorithm = 'leaky-bucket'\nburst = 15\nrate");

    rejected(&leaky("limit = 'api'", ""), 8, &["give the rule delay = true, or delay = false"]);
    assert!(read(&leaky("limit = 'api'", "delay = true")).to_string().contains("web delays for up to 3s"));
    assert!(!read(&leaky("limit = 'api'", "delay = false")).to_string().contains("delays"));
    read(&leaky("limit = 'api', status = 401", ""));
}

#[test]
fn an_address_that_is_not_its_own_key_gets_advice() {
    let second_rule = "[[rule]]\nname = 'wide'\nipv6_prefix = 48\nlimits = [{ limit = 'api' }]";
    for (entry, more, key, advice) in [
        ("", "", "2001:DB8:1:2::9", Some("the key 2001:db8:1:2::/64:")),
        ("", "", "[2001:db8:1:2::9]:443", Some("the key 2001:db8:1:2::/64:")),
        ("", "", "2001:db8:1:2::9/64", Some("the key 2001:db8:1:2::/64:")),
        ("", "ipv6_prefix = 48", "2001:db8:1:2::/64", Some("the key 2001:db8:1::/48:")),
        ("", second_rule, "2001:db8::/64", Some("the rule wide counts 2001:db8::/64 under the key 2001:db8::/48:")),
        (
            " }, { limit = 'api', cost = 2, ipv6_prefix = 48",
            "",
            "2001:db8::9",
            Some("2001:db8::/48 and 2001:db8::/64:"),
        ),
        ("", "", "::ffff:192.0.2.7", Some("the key 192.0.2.7:")),
        ("", "", "192.0.2.7/32", Some("the key 192.0.2.7:")),
        ("", "", "192.0.2.0/24", Some("deny or exempt")),
        (", key = ['header:x-user']", "", "2001:db8::/32", Some("deny or exempt")),
        (", key = [['text:up', 'address', 'path']]", "", "192.0.2.7", Some("the key up|192.0.2.7|<path>:")),
        ("", "", "2001:db8:1:2::/64", None),
        ("", "ipv6_prefix = 128", "2001:db8::9", None),
        ("", "", "192.0.2.7", None),
        ("", "", "\"192.0.2.7\"", None),
        (", key = ['host']", "", "2001:db8::9", None),
    ] {
        let own_rate = format!("override = [{{ key = '{key}', rate = '9/s' }}]\nrate");
        let config = read(&rule(&format!("limit = 'api'{entry}"), more).replacen("rate", &own_rate, 1));
        let found = config.warnings().next();
        assert_eq!(found.is_some(), advice.is_some(), "{key}: {found:?}");
        assert!(found.zip(advice).is_none_or(|(found, advice)| found.contains(advice)), "{key}: {found:?}");
    }
}

#[test]
fn settings_for_proxies_and_denials_that_cannot_work_are_rejected() {
    for (setting, error) in [
        ("trusted_proxies = ['balancer']", "must be an address or a network"),
        ("client_header = 'cf-connecting-ip'", "set trusted_proxies too"),
        ("client_header = 'X-Forwarded-For'", "leave it out"),
        ("client_header = 'a b'", "the name of a header"),
        ("ipv4_prefix = 33", "from 1 to 32"),
        ("cors_origins = ['app.example']", "one origin"),
        ("cors_origins = ['https://app.example/shop']", "without a path"),
        ("cors_origins = ['https://*.example']", "or a wildcard"),
        ("deny_content_type = \"a/b\\r\\nx: 1\"\ndeny_body = 'no'", "a media type"),
        (&format!("deny_body = '{}'", "x".repeat(8193)), "at most 8192"),
    ] {
        rejected(&rule("limit = 'api'", setting), 7, &[error]);
    }
}

#[test]
fn settings_that_can_switch_a_limit_off_cause_a_warning() {
    for (entry, setting, expected) in [
        ("", "deny_status = 503", Some("for an outage")),
        ("", "deny_status = 403", None),
        ("", "trusted_proxies = ['0.0.0.0/0']", Some("choose its own")),
        (", key = ['header:Authorization']", "", Some("put the key \"bearer\"")),
        (", key = ['bearer', 'header:Authorization']", "", None),
        (", key = ['bearer']", "[http]\ntoken_file = 'tokens'", Some("public = true")),
        (", key = ['bearer']", "public = true\n[http]\ntoken_file = 'tokens'", None),
        (", priority = 'header:x-tier'", "", Some("has no effect")),
        (", when = { 'header:x-user' = 'ann|bob' }", "", Some("matched literally")),
        (", when = { 'query:page' = '[0-9]+' }", "", Some("matched literally")),
        (", when = { 'header:x-user' = 'auth0|*' }", "", None),
    ] {
        let config = read(&rule(&format!("limit = 'api'{entry}"), setting));
        let warnings: Vec<_> = config.warnings().collect();
        assert_eq!(warnings.len(), expected.iter().len(), "{entry}{setting}: {warnings:?}");
        assert!(expected.is_none_or(|part| warnings[0].contains(part)), "{warnings:?}");
    }
}

#[test]
fn a_status_is_a_number_a_class_or_a_list_of_them() {
    for (written, read_as) in [("404", "404"), ("'404'", "404"), ("['5XX', 403, 401, 403]", "401 or 403 or 5xx")] {
        let config = read(&rule(&format!("limit = 'api', status = {written}"), ""));
        assert_eq!(config.gateways.rules["web"].limits[0].status.as_ref().unwrap().to_string(), read_as);
    }

    for written in ["40", "[404, 600]", "'3xx'", "'401,403'", "0x194"] {
        rejected(&rule(&format!("limit = 'api', status = {written}"), ""), 6, &["statuses from 100 to 599"]);
    }
    rejected(&rule("limit = 'api', status = []", ""), 6, &["status is empty"]);
    rejected(&rule("limit = 'bill', status = 404", "[[limit]]\nname = 'bill'\nrate = '5/month'"), 6, &["is metered"]);
}

#[test]
fn entries_charge_twice_only_if_they_share_a_status() {
    for (first, second, warnings) in [("", "404", 0), (", status = 401", "404", 0), (", status = '4xx'", "404", 1)] {
        let config = read(&rule(&format!("limit = 'api'{first} }}, {{ limit = 'api', status = {second}"), ""));
        assert_eq!(config.warnings().count(), warnings, "{first}");
    }
}

#[test]
fn a_single_ban_that_ends_before_the_refill_causes_a_warning_under_a_status() {
    const FAILURES: &str = "status = 401";
    const SLOW_PLAN: &str = "rate = '1/s'\n[[limit.plan]]\nname = 'free'\nrate = '6/h'";
    for (ban, limit, entry, expected) in [
        ("1, for = '1m'", "rate = '20/h'", FAILURES, Some("for 3m. Until then, each request bans it again")),
        ("3, for = '1m'", "rate = '20/h'", FAILURES, Some("every 3 requests ban it again")),
        ("1, for = '3m'", "rate = '20/h'", FAILURES, None),
        ("1, for = ['1m']", "rate = '20/h'", FAILURES, None),
        ("1, for = '1m'", "rate = '20/h'", "cost = 1", None),
        ("1, for = '3m'", "rate = '20/h'", "status = 401, cost = 2", Some("for = \"6m\"")),
        ("1, for = '3m'", "rate = '20/h'", "status = 403 }, { limit = 'login', status = 401, cost = 2", Some("6m")),
        ("1, for = '1m'", "rate = '20/h'", "cost = 1 }, { limit = 'login', status = 401", Some("for 3m")),
        ("1, for = '1m'", "rate = '20/h'\nalgorithm = 'fixed-window'", "status = 401, cost = 0", None),
        ("1, for = '3m'", "rate = '20/h'\nalgorithm = 'fixed-window'", FAILURES, Some("for = \"1h\"")),
        ("1, for = '1h'", "rate = '20/h'\nalgorithm = 'expiring-counter'", FAILURES, None),
        ("1, for = '1h'", "rate = '20/h'\nalgorithm = 'sliding-window'", FAILURES, Some("may lack")),
        ("1, for = '66m'", "rate = '20/h'\nalgorithm = 'sliding-window'", FAILURES, None),
        ("1, for = '1m'", "rate = '0/h'", FAILURES, None),
        ("1, for = '1m'", SLOW_PLAN, FAILURES, Some("under the plan \"free\" may lack this entry's cost for 10m")),
        ("1, for = '1m'", "rate = '1/s'\n[[limit.override]]\nkey = 'k'\nrate = '6/h'", FAILURES, Some("an override")),
    ] {
        let limit = format!("[[limit]]\nname = 'login'\nban = {{ after = {ban} }}\n{limit}");
        let config = read(&rule(&format!("limit = 'login', {entry}"), &limit));

        let warnings: Vec<_> = config.warnings().collect();
        assert_eq!(warnings.len(), expected.iter().len(), "{limit} {entry}: {warnings:?}");
        assert!(expected.is_none_or(|part| warnings[0].contains(part)), "{warnings:?}");
    }
}
