//! Describes what must be the same for a limit on all nodes, so that they can compare it.

use std::fmt::Write as _;

use spillgate_cluster::Definitions;
use spillgate_core::limit::{Accuracy, Limit, Limits, OnPartition, Rule};

/// The cluster's default is compared like a limit. No limit can have this name.
const DEFAULT_NAME: &str = "[cluster] on_partition";
/// Tells a cluster that names `share` from one that names nothing. A peer that lacks this name doesn't compare it.
const UNSET_NAME: &str = "[cluster] on_partition (unset or share)";

/// This node's limits and the cluster's `default`, as it describes them to its peers.
pub(super) fn definitions(limits: &Limits, default: Option<OnPartition>) -> Definitions {
    Definitions::new(texts(limits, default))
}

/// An unset `default` is written as `share`, because nodes of the last release write that for the same configuration.
fn texts(limits: &Limits, default: Option<OnPartition>) -> Vec<(String, String)> {
    let written = default.unwrap_or(OnPartition::Share);
    let mut texts =
        Vec::from_iter(limits.iter().map(|(name, limit)| (name.to_owned(), definition(limit, Some(written)))));

    texts.push((DEFAULT_NAME.to_owned(), written.as_str().to_owned()));
    if written == OnPartition::Share {
        texts.push((UNSET_NAME.to_owned(), default.map_or("unset", OnPartition::as_str).to_owned()));
    }
    texts
}

/// Nodes of different versions compare this text. If a later version adds a setting, the text may contain it only where
/// it is not the default.
pub(super) fn definition(limit: &Limit, default: Option<OnPartition>) -> String {
    let mut text = rule(limit.rule(), default);
    if let Some(growth) = limit.ban_growth() {
        let later = Vec::from_iter(growth.later.iter().map(|time| time.0));
        write!(text, "\nbans {later:?} {}", growth.forget.0).expect("writing to a String cannot fail");
    }
    for (key, own) in limit.overrides() {
        write!(text, "\n{key:?} {}", rule(own, default)).expect("writing to a String cannot fail");
    }
    for (name, plan) in limit.plans() {
        write!(text, "\nplan {name} {}", rule(plan, default)).expect("writing to a String cannot fail");
    }
    text
}

/// Leaves out `confirm_wait`, which only concerns this node's own responses.
fn rule(rule: &Rule, default: Option<OnPartition>) -> String {
    let spec = rule.spec();
    let rate = rule.rate();
    let over = match spec.accuracy {
        Accuracy::Bounded { max_overshoot } => max_overshoot,
        Accuracy::Strict | Accuracy::Gossip => 0.0,
    };
    let mut reserve: Vec<_> = spec.reserve.iter().map(|r| format!("{}={}", r.priority, r.fraction)).collect();
    reserve.sort_unstable();
    let calendar = rule.anchor().map(|anchor| format!(" {} {} {}", rate.months(), anchor.zone.name(), anchor.starts));
    let ban = spec.ban.map(|ban| format!(" ban {} {}", ban.after, ban.time.0));
    let calendar = calendar.unwrap_or_default();
    let ban = ban.unwrap_or_default();
    let included = spec.included.map(|tokens| format!(" included {tokens}")).unwrap_or_default();

    format!(
        "{} {}/{} {} {} {over} {} {} {} {}{calendar}{ban}{included}",
        rule.algorithm().as_str(),
        rate.tokens(),
        rate.period().0,
        rule.capacity(),
        spec.accuracy.as_str(),
        rule.on_partition(default).as_str(),
        spec.enforce,
        spec.max_delay.map_or(0, |time| time.0),
        reserve.join(","),
    )
}

#[cfg(test)]
mod tests {
    use spillgate_config::parse_limits;
    use spillgate_core::limit::{Algorithm, Ban, OverrideSpec, Reserve, RuleSpec};
    use spillgate_core::time::Nanos;

    use super::*;

    fn of(change: impl FnOnce(&mut RuleSpec), overrides: &[OverrideSpec]) -> String {
        let mut spec = RuleSpec::new(Algorithm::LeakyBucket, "10/s".parse().unwrap());
        change(&mut spec);
        definition(&Limit::new("api", spec, overrides).unwrap(), None)
    }

    fn texts_of(flag: &str, default: Option<OnPartition>) -> Vec<(String, String)> {
        texts(&Limits::new(parse_limits(flag).unwrap().limits).unwrap(), default)
    }

    #[test]
    fn the_same_configuration_has_the_texts_of_the_last_release() {
        let share = "token-bucket 10/1000000000 10 bounded 0.05 share true 0 ";
        let continued = "token-bucket 10/1000000000 10 bounded 0.05 continue true 0 ";
        let denied = "token-bucket 10/1000000000 10 bounded 0.05 deny true 0 ";
        let strict = "token-bucket 10/1000000000 10 strict 0 share true 0 ";
        let daily = "token-bucket 10/86400000000000 10 bounded 0.05 continue true 0 ";

        for (flag, default, of_limit, of_cluster) in [
            ("api=10/s", None, share, "share"),
            ("api=10/s", Some(OnPartition::Share), share, "share"),
            ("api=10/s", Some(OnPartition::Continue), continued, "continue"),
            ("api=10/s", Some(OnPartition::Deny), denied, "deny"),
            ("api=10/s,on_partition=share", None, share, "share"),
            ("api=10/s,on_partition=continue", None, continued, "share"),
            ("api=10/s,on_partition=deny", None, denied, "share"),
            ("api=10/s,accuracy=strict", Some(OnPartition::Continue), strict, "continue"),
            ("api=10/d", Some(OnPartition::Continue), daily, "continue"),
        ] {
            let texts = texts_of(flag, default);
            let known = texts.iter().filter(|(name, _)| name != UNSET_NAME);
            let known = Vec::from_iter(known.map(|(name, text)| (name.as_str(), text.as_str())));
            assert_eq!(known, [("api", of_limit), ("[cluster] on_partition", of_cluster)], "{flag}, {default:?}");
        }
    }

    #[test]
    fn every_setting_that_changes_what_is_granted_changes_the_text() {
        let own = of(|_| {}, &[]);
        assert_eq!(own, of(|spec| spec.confirm_wait = Some(Nanos::SECOND), &[]));
        assert_eq!(own, of(|spec| spec.burst = Some(10), &[]), "the same as by default");

        let vip = |burst| OverrideSpec { key: "vip".into(), rate: None, burst: Some(burst) };
        let others = [
            of(|spec| spec.algorithm = Algorithm::TokenBucket, &[]),
            of(|spec| spec.rate = "11/s".parse().unwrap(), &[]),
            of(|spec| spec.burst = Some(11), &[]),
            of(|spec| spec.accuracy = Accuracy::Strict, &[]),
            of(|spec| spec.accuracy = Accuracy::Bounded { max_overshoot: 0.1 }, &[]),
            of(|spec| spec.on_partition = OnPartition::Deny, &[]),
            of(|spec| spec.enforce = false, &[]),
            of(|spec| spec.max_delay = Some(Nanos::SECOND), &[]),
            of(|spec| spec.reserve = vec![Reserve { priority: "low".into(), fraction: 0.5 }], &[]),
            of(|spec| spec.ban = Some(Ban { after: 1, time: Nanos::SECOND }), &[]),
            of(|spec| spec.algorithm = Algorithm::CalendarWindow, &[]),
            of(
                |spec| (spec.algorithm, spec.anchor.zone) = (Algorithm::CalendarWindow, "Asia/Tokyo".parse().unwrap()),
                &[],
            ),
            of(|_| {}, &[vip(20)]),
            of(|_| {}, &[vip(30)]),
        ];

        for (place, other) in others.iter().enumerate() {
            assert!(*other != own && !others[..place].contains(other), "{other}");
        }
    }
}
