//! The `data` of an event, and its line in the log.

use serde_json::{Map, Value, json};
use spillgate_core::limit::format_instant;
use spillgate_core::time::Now;
use spillgate_responses::{Ban, UsageRow};

use super::event::{Cause, Event, KnownBan, Occurrence};
use super::host::Host;

pub fn event_of(occurrence: &Occurrence, host: &impl Host, now: Now) -> Event {
    let Occurrence { id, limit, key, handle, found_until, cause } = occurrence;
    let described = match cause {
        Cause::Threshold(row, _) | Cause::Denial(row) => json!(UsageRow::new(String::new(), row)),
        Cause::Ban(record, ban) => {
            json!(Ban { network: ban.is_network, ..Ban::of(record, host.node().records(), now).unwrap_or_default() })
        }
        Cause::Unban(KnownBan { key, ends, is_network, .. }) => {
            json!(Ban { inline: key.1, network: *is_network, until: format_instant(*ends), ..Ban::default() })
        }
    };
    let shown = if occurrence.percent().is_some() { host.billed_key(limit, key) } else { shown_key(occurrence, host) };

    let mut data = if let Value::Object(fields) = described { fields } else { Map::new() };
    // these would be wrong by the time of a retry, and the parts have the estimates of open leases
    data.retain(|name, _| !["final", "ends_in_ms", "plans"].contains(&name.as_str()));
    data.insert("limit".to_owned(), limit.as_str().into());
    data.insert("key".to_owned(), shown.as_str().into());
    data.extend((shown != *key).then(|| ("handle".to_owned(), format!("{handle:016x}").into())));
    data.extend(occurrence.percent().map(|percent| ("percent".to_owned(), percent.into())));

    let event = Event::new(*id, occurrence.event_type(), &Value::Object(data), now.wall_millis(), *found_until);
    match cause {
        Cause::Threshold(..) => event,
        Cause::Denial(_) => Event { is_denial: true, ..event },
        Cause::Ban(_, ban) => Event { banned_key: Some(ban.key), ends: Some(ban.last_end), ..event },
        Cause::Unban(ban) => Event { banned_key: Some(ban.key), ..event },
    }
}

pub fn log(occurrence: &Occurrence, host: &impl Host) {
    tracing::info!(
        event = occurrence.event_type(),
        id = occurrence.id.text(),
        limit = occurrence.limit,
        percent = occurrence.percent(),
        key = shown_key(occurrence, host),
        "an event has occurred"
    );
}

/// A banned network is no secret.
fn shown_key(Occurrence { limit, key, cause, .. }: &Occurrence, host: &impl Host) -> String {
    match cause {
        Cause::Ban(_, ban) | Cause::Unban(ban) if ban.is_network => key.clone(),
        _ => host.shown_key(limit, key),
    }
}
