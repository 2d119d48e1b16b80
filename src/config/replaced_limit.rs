//! Says what a limit of the file loses when `--limit` replaces it.

use spillgate_core::limit::{Algorithm, Limit};

use super::retention;

/// The warnings about a `flag` that replaces a limit of the `file`. The flag has set the `options` on purpose.
pub(super) fn warnings(file: &Limit, flag: &Limit, options: &[&str]) -> Vec<String> {
    let dropped = Vec::from_iter(dropped(file, flag).filter(|key| !options.contains(key)));
    let loss = (!dropped.is_empty()).then(|| {
        format!(
            "limit {:?} replaces the file's whole limit, and so drops its {}; to keep a setting, change the rate in the \
             file instead",
            file.rule().limit(),
            dropped.join(", ")
        )
    });

    loss.into_iter().chain(retention::shortening(file, flag)).collect()
}

/// The keys whose values in the `file` no longer apply.
fn dropped(file: &Limit, flag: &Limit) -> impl Iterator<Item = &'static str> {
    let [old, new] = [file, flag].map(|limit| limit.rule().spec());
    let has_own_algorithm = !file.rule().is_concurrency() && old.algorithm != Algorithm::default_for(old.rate);
    let has_same_accuracy = old.accuracy.as_str() == new.accuracy.as_str();

    let keys = [
        ("algorithm", has_own_algorithm && old.algorithm != new.algorithm),
        ("burst", new.burst.is_none() && old.burst.is_some_and(|burst| burst != flag.rule().capacity())),
        ("accuracy", !has_same_accuracy),
        ("max_overshoot", has_same_accuracy && old.accuracy != new.accuracy),
        ("confirm_wait", old.confirm_wait.is_some()),
        ("on_partition", old.chosen_on_partition() != new.chosen_on_partition()),
        ("enforce", !old.enforce),
        ("max_delay", old.max_delay.is_some()),
        ("reserve", !old.reserve.is_empty()),
        ("lease_ttl", old.lease_ttl != new.lease_ttl),
        ("timezone", old.anchor.zone != new.anchor.zone),
        ("starts", old.anchor.starts != new.anchor.starts),
        ("history", old.history.is_some() && file.rule().history() != flag.rule().history()),
        ("ban", old.ban.is_some()),
        ("secret", file.has_secret_keys()),
        ("protect_usage", file.protects_usage()),
        ("plans", file.plans().next().is_some()),
        ("overrides", !file.overrides().is_empty()),
    ];
    keys.into_iter().filter(|(_, is_dropped)| *is_dropped).map(|(key, _)| key)
}
