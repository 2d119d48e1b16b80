//! The settings of a key as named values.

use spillgate_responses::KeySettings;

pub(super) const SETTINGS: [&str; 7] = KeySettings::NAMES;

/// Returns the values of a key's settings in the order of [`SETTINGS`]. `format` is applied to those that are text.
pub(super) fn values(settings: &KeySettings, format: impl Fn(&str) -> String) -> [Option<String>; 7] {
    let KeySettings { plan, rate, burst, concurrency, timezone, starts, expires_at, .. } = settings;
    let text = |text: &Option<String>| text.as_deref().map(&format);
    let number = |number: &Option<u64>| number.map(|number| number.to_string());
    [text(plan), text(rate), number(burst), number(concurrency), text(timezone), text(starts), text(expires_at)]
}
