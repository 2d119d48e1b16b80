//! One pull of a peer's records.
//!
//! A pull compares the digests. If they differ, it asks for one part of the records after the other. A starting node
//! divides the buckets into *lanes*, and asks for a part of each at the same time.

use std::ops::Range;

use super::message::{Label, Message, PullCursor};
use super::record::encode;
use super::{LIMITS_BUCKET, Records};
use crate::model::time::Instant;

/// The lanes of a starting node. Their first parts have the plans of about 200,000 keys.
const LANES: u8 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PullStep {
    Comparing,
    /// The digests differ. Only one pull fetches at a time, because all peers would send the same records.
    Queued,
    Fetching,
    /// This node has all records that the peer had when the pull began.
    Finished,
}

#[derive(Debug)]
pub(super) struct Pull<P> {
    pub peer: P,
    pub step: PullStep,
    /// When the pull last sent a request or got a response.
    pub since: Instant,
    /// Whether the peer was starting when it compared the digests.
    pub is_peer_starting: bool,
    pub number: u64,
    /// Whether the peer has just come up, so that this node may have missed its changes.
    pub is_first: bool,
    /// For each lane, whether it has further parts.
    lanes: Vec<bool>,
}

impl<P> Pull<P> {
    /// Begins a pull, and returns it with its first request.
    pub fn begin(records: &Records, peer: P, number: u64, now: Instant) -> (Self, Vec<u8>) {
        let request = encode(&Message::Compare(records.digest(), Label { pull: number, ..Label::default() }));
        let step = PullStep::Comparing;
        (Self { peer, step, since: now, is_peer_starting: false, number, is_first: false, lanes: Vec::new() }, request)
    }

    /// Lets a queued pull fetch, and returns the first request of each lane.
    pub fn fetch(&mut self, records: &Records, is_starting: bool, now: Instant) -> Vec<Vec<u8>> {
        debug_assert_eq!(self.step, PullStep::Queued);
        let lanes = if is_starting { LANES } else { 1 };
        self.lanes = vec![true; lanes.into()];
        self.step = PullStep::Fetching;
        self.since = now;
        // the last lane has the limits, to which the settings of keys refer
        (0..lanes).rev().map(|lane| self.request(records, lane, PullCursor::at(self.buckets(lane).start))).collect()
    }

    /// Takes the peer's response, which says where to continue. Returns the next request, if there is one.
    pub fn handle_response(
        &mut self,
        records: &Records,
        label: Label,
        next: Option<PullCursor>,
        now: Instant,
    ) -> Option<Vec<u8>> {
        // on a slow link, this pull's responses wait behind those of an earlier one
        self.since = now;
        if label.pull != self.number {
            return None;
        }
        if self.step == PullStep::Comparing {
            self.is_peer_starting = label.is_starting;
            self.step = if next.is_some() { PullStep::Queued } else { PullStep::Finished };
            return None;
        }
        *self.lanes.get_mut(usize::from(label.lane))? = next.is_some();
        if !self.lanes.contains(&true) {
            self.step = PullStep::Finished;
        }
        Some(self.request(records, label.lane, next?))
    }

    fn request(&self, records: &Records, lane: u8, cursor: PullCursor) -> Vec<u8> {
        let label = Label { pull: self.number, lane, is_starting: false };
        encode(&Message::pull(records, self.buckets(lane), cursor, label))
    }

    fn buckets(&self, lane: u8) -> Range<usize> {
        let start_of = |lane: u8| usize::from(lane) * (LIMITS_BUCKET + 1) / self.lanes.len();
        start_of(lane)..start_of(lane + 1)
    }
}
