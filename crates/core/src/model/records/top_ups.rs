//! Merges the top-ups of a key, so that one for a later period does not replace another that some node has missed.
//!
//! A record has the key's latest top-up. A record that is made of two also lists the latest one of each period, and gets
//! a version above both, so that it replaces them.

use std::cmp::Reverse;

use bincode::{Decode, Encode};

use super::Records;
use super::record::{Kind, Record, Subject, Value, decode, decode_first, encode};
use crate::model::time::{Nanos, Now, WallNanos};

/// For how long after the end of its period a top-up is kept, for nodes that have missed it.
const TOP_UP_KEPT: Nanos = Nanos::from_secs(2 * 86_400);
/// The most bytes of a record's list. The oldest top-ups are left out, so that the record does not become too long.
const LIST_BYTES_MAX: usize = 1536;

/// Extra tokens for one period of a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
pub(crate) struct TopUp {
    pub tokens: u64,
    /// The period that gets the tokens.
    pub starts: WallNanos,
    pub ends: WallNanos,
    /// The plan that the key's requests name.
    pub plan: Option<String>,
    /// The tag of the key's count that gets the tokens.
    pub count_tag: u64,
}

impl TopUp {
    /// The top-ups in a record, the latest first. Each comes with the millisecond in which it was made.
    pub fn all_in(value: &Value) -> Vec<(u64, Self)> {
        let Ok((latest, list)) = decode_first(&value.content) else { return Vec::new() };
        decode(list).unwrap_or_else(|_| vec![(value.version, latest)])
    }

    fn kept_until(&self) -> u64 {
        Nanos(self.ends).plus(TOP_UP_KEPT).as_millis_ceil()
    }
}

/// Returns a record with the top-ups of two records of one name. `None` if the `later` record has them already.
pub(super) fn merge(earlier_value: &Value, later: &Record, later_value: &Value) -> Option<Record> {
    let newest = TopUp::all_in(later_value);
    let mut both = TopUp::all_in(earlier_value);
    both.retain(|(_, top_up)| top_up.kept_until() > later_value.version);
    both.extend_from_slice(&newest);
    both.sort_by_cached_key(|one| Reverse(one.clone()));

    let mut merged = Vec::<(u64, TopUp)>::new();
    for (made, top_up) in both {
        if !merged.iter().any(|(_, later)| (later.starts, later.ends) == (top_up.starts, top_up.ends)) {
            merged.push((made, top_up));
        }
    }
    while encode(&merged).len() > LIST_BYTES_MAX {
        merged.pop();
    }

    let (_, latest) = merged.first().filter(|_| merged != newest)?;
    let ends = later_value.ends.max(earlier_value.ends);
    let kept_until = later_value.kept_until.max(earlier_value.kept_until);
    let value = Value { version: later_value.version + 1, ends, kept_until, content: encode(&(latest, &merged)) };
    Some(Record { name: later.name.clone(), value: encode(&value).into() })
}

impl Records {
    /// Makes the record that gives a period of a key a top-up, in place of an earlier one for that period.
    pub(crate) fn make_top_up(&self, limit: &str, key: &str, top_up: &TopUp, now: Now) -> Record {
        self.make(Subject { kind: Kind::TopUp, limit, key }, encode(top_up), Some(top_up.kept_until()), now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SUBJECT: Subject<'_> = Subject { kind: Kind::TopUp, limit: "api", key: "k" };

    fn at(second: u64) -> Now {
        Now { wall: Nanos::from_secs(second).0, ..Now::at(Nanos::ZERO) }
    }

    /// A top-up for the minute around `second`, from a node that knows no other.
    fn top_up(second: u64, tokens: u64) -> Record {
        let starts = at(second / 60 * 60).wall;
        let top_up = TopUp { tokens, starts, ends: starts + at(60).wall, plan: Some("gold".into()), count_tag: 0 };
        Records::default().make_top_up(SUBJECT.limit, SUBJECT.key, &top_up, at(second))
    }

    fn tokens(records: &Records, second: u64) -> Vec<u64> {
        let all = TopUp::all_in(&records.get(SUBJECT, at(second)).expect("a record"));
        all.into_iter().map(|(_, top_up)| top_up.tokens).collect()
    }

    #[test]
    fn each_period_keeps_its_last_top_up_in_any_order() {
        let made = [top_up(10, 1), top_up(20, 2), top_up(70, 3)];
        let nodes = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]].map(|order| {
            let records = Records::default();
            records.merge(order.map(|index| made[index].clone()).into(), at(80));
            assert_eq!(tokens(&records, 80), [3, 2], "in the order {order:?}");
            records
        });

        let all: Vec<Record> = nodes.iter().flat_map(Records::chunks).flatten().collect();
        for records in &nodes {
            records.merge(all.clone(), at(80));
        }
        assert!(nodes.iter().all(|records| records.digest() == nodes[0].digest()));
    }

    #[test]
    fn a_record_stays_short() {
        let records = Records::default();
        for minute in 1..200 {
            assert_eq!(records.merge(vec![top_up(minute * 60, minute)], at(minute * 60)).rejected, None);
        }
        assert_eq!(tokens(&records, 12_000)[..3], [199, 198, 197]);

        records.merge(vec![top_up(500_000, 7)], at(500_000));
        assert_eq!(tokens(&records, 500_000), [7]);
    }
}
