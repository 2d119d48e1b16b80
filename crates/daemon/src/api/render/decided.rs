//! A decision as JSON.

use spillgate_core::decision::{Decision, LimitRef};
use spillgate_core::time::Nanos;

use crate::api::decide::retry_after;
use crate::api::limit_kind::LimitKind;
use crate::driver::is_cut_short;

/// A decision, with the limit and the key of its check.
#[derive(Clone, Copy, Debug)]
pub struct Decided<'a> {
    /// The limit.
    pub limit: LimitRef<'a>,
    /// The key that was counted.
    pub key: &'a str,
    /// The decision.
    pub decision: &'a Decision,
}

impl Decided<'_> {
    /// Writes the decision as JSON. This runs for every check, and is faster without serde.
    pub fn json(&self, kind: LimitKind, text: &mut Vec<u8>) {
        self.json_with(self.decision.remaining, kind, text);
    }

    /// Writes the decision as JSON, with another number of remaining tokens.
    pub fn json_with(&self, remaining: impl itoa::Integer, kind: LimitKind, text: &mut Vec<u8>) {
        let d = self.decision;
        text.extend_from_slice(if d.allowed {
            br#"{"allowed":true,"limit":"#
        } else {
            br#"{"allowed":false,"limit":"#
        });
        json_string(self.limit.name(), text);
        text.extend_from_slice(br#","key":"#);
        json_string(self.key, text);

        numbered(br#","cost":"#, d.cost, text);
        numbered(br#","capacity":"#, d.capacity, text);
        numbered(br#","remaining":"#, remaining, text);
        match retry_after(d) {
            Some(time) => numbered(br#","retry_after_ms":"#, time.as_millis_ceil(), text),
            None => text.extend_from_slice(br#","retry_after_ms":null"#),
        }
        numbered(br#","reset_after_ms":"#, d.reset_after.as_millis_ceil(), text);
        numbered(br#","delay_ms":"#, d.delay.as_millis_ceil(), text);

        // for a client that counts by itself during an outage
        if kind == LimitKind::DryRun {
            text.extend_from_slice(br#","dry_run":true"#);
        }
        if !d.window.0.is_multiple_of(Nanos::SECOND.0) {
            numbered(br#","window_ms":"#, d.window.as_millis_ceil(), text);
        }

        text.extend_from_slice(br#","reason":"#);
        match d.reason {
            None => text.extend_from_slice(b"null}"),
            Some(reason) => {
                json_string(reason.as_str(), text);
                if is_cut_short(d) {
                    text.extend_from_slice(br#","taken":false"#);
                }
                text.push(b'}');
            }
        }
    }

    /// How long to wait before asking again, in seconds; `None` if waiting is unnecessary or useless.
    pub fn retry_after(&self) -> Option<u64> {
        retry_after(self.decision).filter(|time| *time > Nanos::ZERO).map(Nanos::as_secs_ceil)
    }
}

/// Writes a name and its number. The length of the name is known at compile time, so copying it needs no function call.
pub fn numbered<const N: usize>(name: &[u8; N], number: impl itoa::Integer, text: &mut Vec<u8>) {
    text.extend_from_slice(name);
    text.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

fn json_string(string: &str, text: &mut Vec<u8>) {
    // looks at all bytes, since the compiler can vectorize a loop that never ends early
    let plain = string.bytes().fold(true, |plain, b| plain & (b >= b' ') & (b != b'"') & (b != b'\\'));
    if plain {
        text.push(b'"');
        text.extend_from_slice(string.as_bytes());
        text.push(b'"');
    } else {
        serde_json::to_writer(text, string).expect("a string always serialises");
    }
}
