//! The busiest keys, by the tokens that requests ask for each second.

use std::collections::HashMap;

use serde_json::{Value, json};

use super::lists::items;

/// How many queries the average covers. One query measures only a fraction of a second.
const QUERIES: f64 = 10.0;
/// Below this average a key is left out.
const LEAST: f64 = 0.05;

/// The average demand for each key of the last queries.
#[derive(Default)]
pub(super) struct Busy {
    queries: f64,
    /// By limit and key: the average, and the last state.
    keys: HashMap<[String; 2], (f64, Value)>,
}

impl Busy {
    /// Adds the busiest keys of one query. Returns the busiest ones on average, which come first.
    pub(super) fn add(&mut self, latest: &Value) -> Value {
        self.queries += 1.0;
        let weight = 1.0 / self.queries.min(QUERIES);
        self.keys.values_mut().for_each(|(demand, _)| *demand *= 1.0 - weight);
        for key in items(latest) {
            let name = ["limit", "key"].map(|member| key[member].as_str().unwrap_or_default().to_owned());
            let (demand, state) = self.keys.entry(name).or_default();
            *demand += key["demand"].as_f64().unwrap_or_default() * weight;
            *state = key.clone();
        }
        self.keys.retain(|_, (demand, _)| *demand >= LEAST);
        let mut busiest: Vec<_> = self.keys.iter().collect();
        busiest.sort_by(|(a, (x, _)), (b, (y, _))| y.total_cmp(x).then_with(|| a.cmp(b)));
        let averaged = |(_, (demand, state)): (_, &(f64, Value))| {
            let mut key = state.clone();
            key["demand"] = json!(demand);
            key
        };
        busiest.into_iter().map(averaged).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_key_comes_before_one_that_was_busy_for_a_moment() {
        let mut busy = Busy::default();
        let key = |name: &str, demand: f64| json!({"limit": "api", "key": name, "demand": demand});
        let mut last = busy.add(&json!([key("moment", 60.0), key("steady", 20.0)]));
        assert_eq!(last[0]["key"], "moment");
        for _ in 0..9 {
            last = busy.add(&json!([key("steady", 20.0)]));
        }
        assert_eq!((&last[0]["key"], &last[1]["key"]), (&json!("steady"), &json!("moment")));
        assert!((last[0]["demand"].as_f64().unwrap() - 20.0).abs() < 1e-9, "{last}");
        for _ in 0..60 {
            last = busy.add(&json!([]));
        }
        assert_eq!(last, json!([]));
    }
}
