use spillgate_core::limit::Rule;

use super::*;

fn domains(text: &str) -> Domains {
    let mut domains = Domains::default();
    domains.add(text).unwrap_or_else(|e| panic!("{}: {e}", e.line));
    domains
}

/// The limit and the key that the descriptor `key=value,key=value` of the domain `edge` finds.
fn found(domains: &Domains, descriptor: &str) -> Option<String> {
    let entries: Vec<_> = descriptor.split(',').map(|entry| entry.split_once('=').unwrap()).collect();
    let (grant, key) = domains.find("edge", &entries)?;
    Some(grant.limit.as_ref().map_or("Unlimited".to_owned(), |limit| format!("{limit} {key}")))
}

fn assert_found(domains: &Domains, all: &[(&str, &str)]) {
    for (descriptor, expected) in all {
        assert_eq!(found(domains, descriptor).unwrap_or_default(), *expected, "{descriptor}");
    }
}

#[test]
fn descriptor_matching_never_backtracks_and_only_the_last_entry_counts() {
    let domains = domains(
        "domain: edge
descriptors:
  - key: tenant
    rate_limit: { unit: second, requests_per_unit: 5 }
    descriptors:
      - key: path
        rate_limit: { unit: MINUTE, requests_per_unit: 7 }
  - key: tenant
    value: big
    descriptors:
      - key: method
        value: POST
        rate_limit: { unit: hour, requests_per_unit: 9 }
  - key: a_b
    rate_limit: { unit: day, requests_per_unit: 1 }
  - key: off
    rate_limit: { unit: month, requests_per_unit: 0 }
  - key: free
    rate_limit: { unlimited: true }
",
    );

    assert_found(
        &domains,
        &[
            ("tenant=t", "edge:tenant t"),
            ("tenant=t,path=/a|b", "edge:tenant:path t|\"/a|b\""),
            ("tenant=big", ""),
            // there is no second search below the tenants without a value
            ("tenant=big,path=/", ""),
            ("tenant=big,method=POST", "edge:tenant_big:method_POST big|POST"),
            ("tenant=big,method=GET", ""),
            // one entry too many, and one too few
            ("tenant=t,path=/,method=POST", ""),
            ("method=POST", ""),
            // key and value are joined to one text
            ("a=b", "edge:a_b b"),
            ("a_b=c", "edge:a_b c"),
            ("off=x", "edge:off x"),
            ("free=x", "Unlimited"),
        ],
    );

    assert_eq!(domains.find("other", &[("tenant", "t")]), None);
    assert_eq!(domains.iter().collect::<Vec<_>>(), [("edge", 6)]);
    let rates: Vec<_> = domains.limits().map(|limit| limit.rule().rate().to_string()).collect();
    assert_eq!(rates, ["1/d", "0/30d", "5/s", "7/m", "9/h"]);
}

#[test]
fn patterns_come_between_values_and_keys_in_the_order_of_the_file() {
    let limit = "rate_limit: { unit: second, requests_per_unit: 1 }";
    let domains = domains(&format!(
        "domain: edge
descriptors:
  - {{ key: path, {limit} }}
  - {{ key: path, value: /a/*, {limit} }}
  - {{ key: path, value: /a/b/*, {limit} }}
  - {{ key: path, value: /a/b/c, {limit} }}
  - {{ key: path, value: /*/x/*.png, share_threshold: true, {limit} }}
"
    ));
    let named = |descriptor| found(&domains, descriptor).unwrap();
    assert_eq!(named("path=/b"), "edge:path /b");
    assert!(named("path=/a/b/d").starts_with("edge:path__a__.") && named("path=/a/b/d").ends_with(" /a/b/d"));
    assert!(named("path=/a/b/c").starts_with("edge:path__a_b_c."));
    assert_ne!(named("path=/a/1"), named("path=/a/2"), "each value is counted by itself");
    assert_eq!(named("path=/b/x/1.png"), named("path=/c/x/2.png"), "unless they share");
    assert_eq!(domains.limits().count(), 5);
}

#[test]
fn a_domain_may_have_several_files() {
    let one = |key: &str| {
        format!("domain: edge\ndescriptors: [{{key: {key}, rate_limit: {{unit: second, requests_per_unit: 1}}}}]")
    };
    let mut domains = domains(&one("a"));
    domains.add(&one("b")).unwrap();
    assert_found(&domains, &[("a=1", "edge:a 1"), ("b=1", "edge:b 1")]);
    assert!(domains.add(&one("a")).unwrap_err().text.contains("\"a\" stands there already"));
}

#[test]
fn all_keys_of_a_file_are_known_and_no_others() {
    let domains = domains(
        "domain: edge
descriptors:
  - key: a
    value: 1
    shadow_mode: true
    quota_mode: true
    detailed_metric: true
    value_to_metric: true
    metadata: { any: [thing] }
    rate_limit:
      name: first
      unit: week
      requests_per_unit: 3
      replaces: [{ name: second }]
",
    );
    let (grant, _) = domains.find("edge", &[("a", "1")]).unwrap();
    assert_eq!((grant.name.as_str(), &grant.replaces[..], grant.quota), ("first", &["second".to_owned()][..], true));
    assert!(!domains.limits().next().unwrap().rule().spec().enforce);
}

#[test]
fn errors_in_a_file_name_their_line() {
    let under = |text: &str| format!("domain: edge\ndescriptors:\n  - key: a\n    {text}\n");
    for (text, line, part) in [
        ("", 0, "the domain is missing"),
        ("domain: ''", 0, "the domain is missing"),
        ("domain: a\ndescriptors: 5", 2, "descriptors is \"5\", but must be a list, with a - before each entry"),
        ("domain: a\ndescriptors:\n\t- key: a", 3, "not YAML at \"- key: a\": indent it with plain spaces"),
        ("domain:\u{a0}a\ndescriptors: []", 2, "replace the no-break"),
        ("```yaml\ndomain: a\n```", 1, "remove the lines of Markdown"),
        (&under("value: *.png"), 4, "put a value that begins with * in quotes"),
        (&under("value: {{ .Values.plan }}"), 4, "value is keys with values, but must be a text; put it in quotes"),
        (&under("descriptors: &own [{ key: b, descriptors: *own }]"), 4, "inside its own anchor"),
        (&under("shadow_mode: maybe"), 4, "shadow_mode is \"maybe\", but must be true or false"),
        (&under("rate_limit: { unit: day, requests_per_unit: 1.000 }"), 4, "must be a whole number"),
        (&under("rate_limit: { unit: day, unit_multiplier: 0 }"), 4, "must be a whole number from 1"),
        (&under("rate_limit: { unit: year, unit_multiplier: 4000000000 }"), 4, "period"),
        (&under("valu: x"), 4, "\"valu\" is not a known key; a descriptor can have key, value,"),
        (&under("rate_limit: { requests_per_unit: 1 }"), 4, "rate_limit has no unit"),
        (&under("rate_limit: { unit: fortnight }"), 4, "\"fortnight\" is not known: it must be one of second, minute"),
        (&under("rate_limit: { unit: day, unlimited: true }"), 4, "no meaning for an unlimited one"),
        (&under("rate_limit: { unit: day, requests_per_unit: -1 }"), 4, "is \"-1\", but must be a whole number from 0"),
        (&under("rate_limit: { unit: day, name: x, replaces: [{ name: x }] }"), 4, "name another limit"),
        (&under("share_threshold: true"), 3, "without a *"),
        (&under("value: 5\n  - key: a\n    value: '5'"), 5, "\"a_5\" stands there already"),
        (&under("value: ''\n  - key: ''"), 5, "the key is empty"),
        ("- a", 1, "the file is a list, but must be keys with values, such as `domain: ...`"),
    ] {
        let error = Domains::default().add(text).unwrap_err();
        assert!(error.text.contains(part), "{error} of:\n{text}");
        assert_eq!(error.line, line, "{error} of:\n{text}");
    }
}

/// The rate of each limit, and whether it is a dry run.
fn rates(domains: &Domains) -> Vec<String> {
    let shown = |rule: &Rule| format!("{}{}", rule.rate(), if rule.spec().enforce { "" } else { " dry" });
    domains.limits().map(|limit| shown(limit.rule())).collect()
}

#[test]
fn yaml_generated_by_templates_and_gateways_is_accepted() {
    let text = "name: edge
domain: edge
descriptors:
  - &first
    key: a
    value: ~
    shadow_mode:
    descriptors:
    rate_limit: &plan { unit: MINUTE, requests_per_unit: 1_000, name: '', replaces: [], unlimited: false }
  - { <<: *first, key: b, value: 010, shadow_mode: Yes }
  - { key: c, rate_limit: { requests_per_unit: 1e+06, <<: [*plan] } }
  - { key: d, rate_limit: { unit: second, unit_multiplier: 30, requests_per_unit: '0x10' } }
  - { key: e, shadow_mode: on, rate_limit: { unit: hour, requests_per_unit: 0 } }
  - { key: f, rate_limit: { unlimited: true, unit: UNKNOWN, requests_per_unit: 0 } }
---
";
    let mut domains = Domains::default();
    assert_eq!(domains.add(text), Ok(Vec::new()));
    assert_eq!(rates(&domains), ["1000/m", "1000/m dry", "1000000/m", "16/30s", "0/h dry"]);
    assert_found(&domains, &[("b=010", "edge:b_010 010"), ("b=8", ""), ("f=x", "Unlimited")]);
}

#[test]
fn settings_without_effect_get_a_warning() {
    let text = "domain: edge
descriptors:
  - key: a
    unit: day
    rate_limit:
      shadow_mode: true
      unit: second
      unit: hour
---
domain: other
";
    let mut domains = Domains::default();
    let warnings: Vec<_> = domains.add(text).unwrap().iter().map(|w| format!("{}: {w}", w.line)).collect();
    let expected = [
        "4: unit has no effect in a descriptor: it belongs under rate_limit",
        "6: rate_limit has no requests_per_unit, so it denies every request",
        "6: shadow_mode has no effect in rate_limit: it belongs beside key",
        "7: \"unit\" has no effect, because it is set again further down",
        "10: only the first document of a file is read: move what follows --- to a file of its own",
    ];
    assert_eq!(warnings, expected);
    assert_eq!(rates(&domains), ["0/h"]);
    assert!(!domains.has("other"));
}

#[test]
fn the_expansion_of_yaml_aliases_is_bounded() {
    let start = "domain: edge\ndescriptors:\n  - { key: a, rate_limit: &plan { unit: day, requests_per_unit: 5 } }\n";
    let tenants: String = (0..2000).map(|i| format!("  - {{ key: a, value: {i}, rate_limit: *plan }}\n")).collect();
    assert_eq!(domains(&format!("{start}{tenants}")).limits().count(), 2001);
    // each level has the one before it once, or twice
    for (uses, part) in [(1, "more than 64 levels"), (2, "expand the file")] {
        let mut text = format!(
            "domain: edge\ndescriptors:\n  - {{ key: a, descriptors: &l0 [{{ key: {} }}] }}\n",
            "k".repeat(9999)
        );
        for i in 1..70 {
            let below: String = (0..uses).map(|k| format!("{{ key: k{k}, descriptors: *l{} }},", i - 1)).collect();
            text += &format!("  - {{ key: a{i}, descriptors: &l{i} [{below}] }}\n");
        }
        let error = Domains::default().add(&text).unwrap_err();
        assert!(error.text.contains(part), "{error}");
    }
}
