//! The `data` of an event, and its line in the log.

use serde_json::{Map, Value, json};
use spillgate_core::internals::records::{Kind, Record};
use spillgate_core::limit::Origin;
use spillgate_core::time::Now;
use spillgate_responses::{Ban, UsageRow};

use crate::api::{Api, network_bans};
use crate::events::{Cause, Event, Occurrence};

impl Api {
    /// Makes the event, and logs it.
    pub(super) fn event_of(&self, occurrence: &Occurrence, now: Now) -> Event {
        let Occurrence { id, limit, key, handle, found_until, cause } = occurrence;
        let is_network = matches!(cause, Cause::Ban(ban) if self.bans_network(ban, now));
        let shown = if is_network { key.into() } else { self.secret_keys.shown_key(limit, Origin::Inline, key) };

        let (mut data, percent) = match cause {
            Cause::Threshold(row, percent) => (fields(json!(UsageRow::new(String::new(), row))), Some(*percent)),
            Cause::Ban(record) => {
                let ban = Ban::of(record, self.driver.node().records(), now).unwrap_or_default();
                (fields(json!(Ban { network: is_network, ..ban })), None)
            }
        };
        // these would be wrong by the time of a retry
        data.retain(|name, _| !["final", "ends_in_ms"].contains(&name.as_str()));
        data.insert("limit".to_owned(), limit.as_str().into());
        data.insert("key".to_owned(), shown.as_ref().into());
        data.extend((shown != *key).then(|| ("handle".to_owned(), format!("{handle:016x}").into())));
        data.extend(percent.map(|percent| ("percent".to_owned(), percent.into())));

        let event = occurrence.event_type();
        tracing::info!(event, id = id.text(), limit, percent, key = &*shown, "an event has occurred");
        Event::new(*id, event, &Value::Object(data), now.wall_millis(), *found_until)
    }

    /// Whether the ban of a key comes with that of the network which the key names.
    fn bans_network(&self, ban: &Record, now: Now) -> bool {
        let Some(subject) = ban.subject().filter(|subject| subject.kind == Kind::Ban) else { return false };
        network_bans::named_by(subject.key).is_some_and(|network| {
            self.driver.node().records().get(network_bans::subject(subject.limit, &network.to_string()), now).is_some()
        })
    }
}

fn fields(object: Value) -> Map<String, Value> {
    if let Value::Object(fields) = object { fields } else { Map::new() }
}
