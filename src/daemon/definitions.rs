//! Describes what must be the same for a limit on all nodes, so that they can compare it.

use std::fmt::Write as _;

use spillgate_cluster::Definitions;
use spillgate_core::limit::{Accuracy, Limit, Limits, OnPartition, Rule};

/// The cluster's default is compared like a limit. No limit can have this name.
const DEFAULT_NAME: &str = "[cluster] on_partition";

/// This node's limits and their `default`, as it describes them to its peers.
pub(super) fn definitions(limits: &Limits, default: OnPartition) -> Definitions {
    let texts = limits.iter().map(|(name, limit)| (name.to_owned(), definition(limit, default)));
    Definitions::new(texts.chain([(DEFAULT_NAME.to_owned(), default.as_str().to_owned())]))
}

/// Nodes of different versions compare this text. If a later version adds a setting, the text may contain it only where
/// it is not the default.
pub(super) fn definition(limit: &Limit, default: OnPartition) -> String {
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
fn rule(rule: &Rule, default: OnPartition) -> String {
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

    format!(
        "{} {}/{} {} {} {over} {} {} {} {}{calendar}{ban}",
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
    use spillgate_core::limit::{Algorithm, Ban, OverrideSpec, Reserve, RuleSpec};
    use spillgate_core::time::Nanos;

    use super::*;

    fn of(change: impl FnOnce(&mut RuleSpec), overrides: &[OverrideSpec]) -> String {
        let mut spec = RuleSpec::new(Algorithm::LeakyBucket, "10/s".parse().unwrap());
        change(&mut spec);
        definition(&Limit::new("api", spec, overrides).unwrap(), OnPartition::Share)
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
