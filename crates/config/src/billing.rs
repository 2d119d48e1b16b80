//! Reads and checks the settings of a limit that are about bills: `included` and `notify_at`.

use spillgate_core::limit::{Limit, Rule};
use spillgate_toml::values;

use super::keys::known;
use super::kinds::PERCENT_MAX;
use super::section::Section;

const NEEDS_METERED: &str = "needs a metered limit: a rate like \"1000/month\", or a fixed-window with a history";

pub(super) fn read_notify_at(section: &Section<'_>) -> Option<Vec<u16>> {
    let percent = |item| u16::try_from(values::count(item, 1..=PERCENT_MAX)?).ok();
    let expected = format!("a whole percentage from 1 to {PERCENT_MAX}, like 80");
    Some(section.list("notify_at", &expected, percent)?.value)
}

/// Reports the thresholds that no key of `limit` can reach.
pub(super) fn check_thresholds(section: &Section<'_>, limit: &Limit) {
    let Some(highest) = limit.notify_at().and_then(<[u16]>::last) else { return };
    let place = section.place(known!("notify_at"));

    if !limit.rule().is_metered() {
        section.report(place, &format!("notify_at {NEEDS_METERED}"));
    } else if *highest > 100 && !limit.names_included() {
        let text = format!("notify_at {highest} must be from 1 to 100, unless the limit or a plan has included tokens");
        section.report(place, &text);
    }
}

/// Reports an `included` in the `section` of a limit or a plan that does not fit its `rule`.
pub(super) fn check_included(section: &Section<'_>, rule: &Rule) {
    // a plan may only inherit it
    if !section.has("included") {
        return;
    }
    let Some(included) = rule.spec().included else { return };
    let place = section.place(known!("included"));

    if !rule.is_metered() {
        section.report(place, &format!("included {NEEDS_METERED}"));
    } else if included > rule.capacity() && !rule.rate().is_blocked() {
        let rate = rule.rate();
        section.report(place, &format!("included {included} is more than the rate {rate}, which is the cap: lower it"));
    }
}
