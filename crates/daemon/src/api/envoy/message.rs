//! The messages of `envoy.service.ratelimit.v3`, with the fields that this service uses.

use prost::Message;

/// A request from Envoy.
#[derive(Clone, PartialEq, Message)]
pub struct RateLimitRequest {
    #[prost(string, tag = "1")]
    pub domain: String,
    #[prost(message, repeated, tag = "2")]
    pub descriptors: Vec<Descriptor>,
    /// 0 means 1.
    #[prost(uint32, tag = "3")]
    pub hits_addend: u32,
}

/// A set of entries under which a request is counted.
#[derive(Clone, PartialEq, Message)]
pub struct Descriptor {
    #[prost(message, repeated, tag = "1")]
    pub entries: Vec<Entry>,
    /// A rule that the request defines.
    #[prost(message, optional, tag = "2")]
    pub limit: Option<Override>,
    /// Replaces the request's `hits_addend`; 0 takes nothing.
    #[prost(message, optional, tag = "3")]
    pub hits_addend: Option<u64>,
    /// Whether the hits are given back.
    #[prost(bool, tag = "4")]
    pub is_negative_hits: bool,
}

#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    #[prost(string, tag = "1")]
    pub key: String,
    /// A string in Envoy's API, but Envoy fills it with the bytes of a client's header.
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
pub struct Override {
    #[prost(uint32, tag = "1")]
    pub requests_per_unit: u32,
    #[prost(int32, tag = "2")]
    pub unit: i32,
    #[prost(message, optional, tag = "3")]
    pub unit_multiplier: Option<u32>,
}

/// The response to Envoy.
#[derive(Clone, PartialEq, Message)]
pub struct RateLimitResponse {
    #[prost(int32, tag = "1")]
    pub overall_code: i32,
    /// In the order of the descriptors.
    #[prost(message, repeated, tag = "2")]
    pub statuses: Vec<DescriptorStatus>,
    #[prost(message, repeated, tag = "3")]
    pub response_headers_to_add: Vec<Header>,
}

#[derive(Clone, PartialEq, Message)]
pub struct DescriptorStatus {
    #[prost(int32, tag = "1")]
    pub code: i32,
    #[prost(message, optional, tag = "2")]
    pub current_limit: Option<CurrentLimit>,
    #[prost(uint32, tag = "3")]
    pub limit_remaining: u32,
    #[prost(message, optional, tag = "4")]
    pub duration_until_reset: Option<Duration>,
}

#[derive(Clone, PartialEq, Message)]
pub struct CurrentLimit {
    #[prost(uint32, tag = "1")]
    pub requests_per_unit: u32,
    #[prost(int32, tag = "2")]
    pub unit: i32,
    #[prost(string, tag = "3")]
    pub name: String,
    #[prost(message, optional, tag = "4")]
    pub unit_multiplier: Option<u32>,
}

/// Envoy rounds down, so only whole seconds are useful.
#[derive(Clone, PartialEq, Message)]
pub struct Duration {
    #[prost(int64, tag = "1")]
    pub seconds: i64,
}

#[derive(Clone, PartialEq, Message)]
pub struct Header {
    #[prost(string, tag = "1")]
    pub key: String,
    #[prost(string, tag = "2")]
    pub value: String,
}

/// The code for a descriptor or a request within its limit.
pub const OK: i32 = 1;
/// The code for a descriptor or a request over its limit.
pub const OVER_LIMIT: i32 = 2;

/// The seconds and the number of each unit, longest first.
const UNITS: [(u64, i32); 7] =
    [(31_536_000, 6), (2_592_000, 5), (604_800, 7), (86_400, 4), (3_600, 3), (60, 2), (1, 1)];

/// The seconds of a unit; `None` if there is no such unit.
pub fn seconds_of(unit: i32) -> Option<u64> {
    UNITS.iter().find(|(_, known)| *known == unit).map(|(seconds, _)| *seconds)
}

/// Converts a time to a unit and a multiplier, which is left out if it is 1. Prefers a single unit, else takes the
/// longest one that divides the time.
pub fn unit_of(seconds: u64) -> (i32, Option<u32>) {
    let seconds = seconds.max(1);
    // a multiple of a year, a month or a week is written in days, the longest unit that older programs know
    let whole = UNITS
        .iter()
        .find(|(one, _)| *one == seconds)
        .or(UNITS[3..].iter().find(|(one, _)| seconds.is_multiple_of(*one)));
    let (one, unit) = whole.copied().unwrap_or((1, 1));
    let some = u32::try_from(seconds / one).unwrap_or(u32::MAX);
    (unit, (some > 1).then_some(some))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_whole_units() {
        let all = [0, 1, 10, 60, 90, 120, 3_600, 86_400, 172_800, 604_800, 2_592_000, 31_536_000];
        let expected = [(1, None), (1, None), (1, Some(10)), (2, None), (1, Some(90)), (2, Some(2)), (3, None)];
        assert_eq!(all.map(unit_of)[..7], expected);
        assert_eq!(all.map(unit_of)[7..], [(4, None), (4, Some(2)), (7, None), (5, None), (6, None)]);
        for unit in 1..=7 {
            assert_eq!(unit_of(seconds_of(unit).unwrap()), (unit, None));
        }
        assert_eq!((seconds_of(0), seconds_of(8)), (None, None));
    }
}
