//! Reads the replies of the scripts. Each is a list of words.

use spillgate_core::store::{Decider, PARTS, Presences, StoreQuery, StoreReply, StoreUsage};
use spillgate_core::time::Nanos;

use crate::call::BY_REDIS;

/// The number of words in the reply to each request.
const REPLY_WORDS: usize = 7;

/// The replies to `queries`, in the same order. Returns `None` if the reply has an unknown format.
#[must_use]
pub fn replies(queries: &[StoreQuery], words: &[String]) -> Option<Vec<StoreReply>> {
    let (time, rest) = words.split_first().filter(|(_, rest)| rest.len() == queries.len() * REPLY_WORDS)?;
    let wall = whole(time)?.checked_mul(1000)?;
    queries.iter().zip(rest.chunks(REPLY_WORDS)).map(|(query, words)| reply(query, words, wall)).collect()
}

fn reply(query: &StoreQuery, words: &[String], wall: u64) -> Option<StoreReply> {
    let [granted, taken, mark, receipt, life, window, used] = words else { return None };
    let used = match query.known {
        StoreUsage::Bucket(_) => StoreUsage::Bucket(number(used)?),
        StoreUsage::Window { .. } => StoreUsage::Window { number: whole(window)?, current: whole(used)? },
        StoreUsage::Sliding { .. } => {
            let parts: [u64; PARTS] = used.split(' ').map(whole).collect::<Option<Vec<_>>>()?.try_into().ok()?;
            StoreUsage::Sliding { number: whole(window)?, parts }
        }
    };

    let taken = number(taken)? as i64;
    let receipt = number(receipt)? as i64;
    let mark = whole(mark)?;
    let receipt_life = Nanos(whole(life)?).times(1000);
    Some(StoreReply { granted: granted == "1", taken, used, mark, receipt, receipt_life, wall })
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok()
}

fn whole(text: &str) -> Option<u64> {
    number(text).map(|n| n as u64)
}

/// Reads the reply to a heartbeat.
#[must_use]
pub fn presences(words: &[String]) -> Presences {
    let others = words.get(5..).unwrap_or_default().chunks_exact(3).filter_map(presence).collect();
    let time = |index: usize| Nanos(words.get(index).and_then(|word| word.parse().ok()).unwrap_or(0)).times(1000);
    let made = words.first().cloned().unwrap_or_default();
    Presences { made, previous: time(1), at: time(2), evicted: time(3), outage: time(4), others }
}

/// Reads the three words about another node.
fn presence(words: &[String]) -> Option<(String, (Decider, Nanos))> {
    let micros: u64 = words[2].parse().ok()?;
    let decider = if words[1] == BY_REDIS { Decider::Store } else { Decider::Nodes };
    Some((words[0].clone(), (decider, Nanos(micros.saturating_mul(1000)))))
}
