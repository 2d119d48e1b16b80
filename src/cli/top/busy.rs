//! The busiest keys, by the tokens that requests ask for each second.

use std::collections::HashMap;

use crate::responses::TopKey;

/// How many queries the average covers. One query measures only a fraction of a second.
const QUERIES: f64 = 10.0;
/// Below this average a key is left out, unless requests wait for it.
const LEAST: f64 = 0.05;

/// The average demand for each key of the last queries.
#[derive(Default)]
pub(super) struct Busy {
    queries: f64,
    /// By limit and key: the average, and the last state.
    keys: HashMap<[String; 2], (f64, TopKey)>,
}

impl Busy {
    /// Adds the busiest keys of one query. Returns the busiest ones on average, which come first.
    pub(super) fn add(&mut self, latest: &[TopKey]) -> Vec<TopKey> {
        self.queries += 1.0;
        let weight = 1.0 / self.queries.min(QUERIES);
        for (demand, state) in self.keys.values_mut() {
            *demand *= 1.0 - weight;
            state.waiting = 0;
        }
        for key in latest {
            let (demand, state) = self.keys.entry([key.limit.clone(), key.key.clone()]).or_default();
            *demand += key.demand.unwrap_or_default() * weight;
            *state = key.clone();
        }
        self.keys.retain(|_, (demand, state)| *demand >= LEAST || state.waiting > 0);
        let mut busiest: Vec<_> = self.keys.iter().collect();
        busiest.sort_by(|(a, (x, _)), (b, (y, _))| y.total_cmp(x).then_with(|| a.cmp(b)));
        busiest.into_iter().map(|(_, (demand, state))| TopKey { demand: Some(*demand), ..state.clone() }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_steady_key_comes_before_one_that_was_busy_for_a_moment() {
        let mut busy = Busy::default();
        let key = |name: &str, demand: f64| TopKey {
            limit: "api".into(),
            key: name.into(),
            demand: Some(demand),
            ..TopKey::default()
        };
        let mut last = busy.add(&[key("moment", 60.0), key("steady", 20.0)]);
        assert_eq!(last[0].key, "moment");
        for _ in 0..9 {
            last = busy.add(&[key("steady", 20.0)]);
        }
        assert_eq!([&last[0].key, &last[1].key], ["steady", "moment"]);
        assert!((last[0].demand.unwrap() - 20.0).abs() < 1e-9, "{last:?}");
        for _ in 0..60 {
            last = busy.add(&[]);
        }
        assert!(last.is_empty(), "{last:?}");
    }
}
