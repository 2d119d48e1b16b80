//! Reads the unit `M` in a stored limit. New input with that unit is rejected, but a node has accepted this limit.

use serde_json::{Map, Value};
use spillgate_core::limit::Algorithm;
use spillgate_core::rate::{Rate, RateError};

const DURATIONS: [&str; 5] = ["for", "forget", "lease_ttl", "confirm_wait", "max_delay"];

/// Replaces each unit `M`: with months in the rates of a calendar window, and else with minutes.
pub(super) fn spell_out(limit: &mut Map<String, Value>) {
    let text = |field: &str| limit.get(field).and_then(Value::as_str);
    let implied = text("rate").and_then(|rate| rate.parse().ok()).map(|rate| Algorithm::default_for(rate).as_str());
    let is_calendar = text("algorithm").or(implied) == Some(Algorithm::CalendarWindow.as_str());

    limit.iter_mut().for_each(|(field, value)| spell_out_field(field, value, is_calendar));
}

fn spell_out_field(field: &str, value: &mut Value, is_calendar: bool) {
    match value {
        Value::Object(fields) => fields.iter_mut().for_each(|(name, one)| spell_out_field(name, one, is_calendar)),
        Value::Array(items) => items.iter_mut().for_each(|item| spell_out_field(field, item, is_calendar)),
        Value::String(text) if DURATIONS.contains(&field) => text.make_ascii_lowercase(),
        Value::String(text) if field == "rate" => {
            if let Some(rate) = spelled_rate(text, is_calendar) {
                *text = rate.to_string();
            }
        }
        _ => {}
    }
}

/// `None` unless the period has the unit `M`.
fn spelled_rate(text: &str, is_calendar: bool) -> Option<Rate> {
    let Err(RateError::AmbiguousRate(_)) = text.parse::<Rate>() else { return None };
    // an earlier M is a million
    let (before, after) = text.rsplit_once('M')?;
    let reading = |unit: &str| format!("{before}{unit}{after}").parse().ok();

    reading("month").filter(|_| is_calendar).or_else(|| reading("m"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::limit_json::{limit_of_json, stored_limit_of_json};

    #[test]
    fn a_stored_limit_keeps_the_meaning_of_its_capital_m() {
        for (stored, meant) in [
            (json!({"rate": "5M/M", "lease_ttl": "2M"}), json!({"rate": "5M/m", "lease_ttl": "2m"})),
            (json!({"rate": "9/1h 30M"}), json!({"rate": "9/90m"})),
            (json!({"rate": "9/3M", "algorithm": "calendar-window"}), json!({"rate": "9/quarter"})),
            (
                json!({"rate": "1M/month", "override": [{"key": "1M", "rate": "9 per M"}]}),
                json!({"rate": "1M/month", "override": [{"key": "1M", "rate": "9/month"}]}),
            ),
            (
                json!({"rate": "5/s", "ban": {"after": 1, "for": ["1s", "6M"], "forget": "9M"}}),
                json!({"rate": "5/s", "ban": {"after": 1, "for": ["1s", "6m"], "forget": "9m"}}),
            ),
        ] {
            let [stored, meant] = [&stored, &meant].map(|limit| limit.as_object().unwrap());

            assert!(limit_of_json("api", stored).unwrap_err().contains("has the unit M"), "{stored:?}");
            assert_eq!(stored_limit_of_json("api", stored.clone()).unwrap(), limit_of_json("api", meant).unwrap());
        }
    }
}
