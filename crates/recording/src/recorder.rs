//! The recordings that run at one node.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::Relaxed};

use parking_lot::{Mutex, RwLock};
use serde::{Deserialize, Serialize};
use spillgate_core::decision::{Check, Decision, LimitRef};
use spillgate_core::limit::{Origin, Rule};
use spillgate_core::node::Node;
use spillgate_core::time::{Instant, Nanos, Now};

use super::action::{Action, Outcome};
use super::earlier;
use super::part::RecordedPart;
use super::sample::{Bounds, HALVINGS_MAX, KeyName, Request, Sample, SampledKey, is_sampled};

/// The most recordings that a node runs at once.
pub const RECORDINGS_MAX: usize = 4;
/// A recording ends if nobody has polled it for this long.
pub(super) const EXPIRES_AFTER: Nanos = Nanos::from_secs(10);
/// What a node holds between two polls. As JSON, that still fits into a response to a peer.
pub(super) const PART_BOUNDS: Bounds = Bounds { keys: 40_000, requests: 150_000 };

/// Asks for the requests since the last poll. The first poll with an `id` begins a recording.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Poll {
    pub id: u64,
    pub limit: String,
    /// Whether the limit is one that requests define.
    pub is_inline: bool,
    /// See [`Sample::halvings`].
    pub halvings: u32,
    /// Whether the recording ends with this poll.
    pub is_last: bool,
}

/// A request, or another change of a key's tokens.
pub struct Event<'e> {
    pub action: Action,
    pub check: &'e Check<'e>,
    /// Every request has one.
    pub decision: Option<&'e Decision>,
}

/// The recordings that run at one node.
#[derive(Default)]
pub struct Recorder {
    is_active: AtomicBool,
    recordings: RwLock<Vec<Recording>>,
}

struct Recording {
    id: u64,
    limit: String,
    origin: Origin,
    /// A copy of the sample's, so that a key outside the sample takes no lock.
    halvings: AtomicU32,
    unpolled: Mutex<Unpolled>,
}

/// The requests since the last poll.
struct Unpolled {
    since: Now,
    sample: Sample<Arc<Rule>>,
    /// The wall-clock time since which requests are left out, because the sample can't shrink.
    full_at: Option<Nanos>,
}

impl Unpolled {
    fn new(halvings: u32, now: Now) -> Self {
        Self { since: now, sample: Sample::new(PART_BOUNDS, halvings), full_at: None }
    }
}

impl Recorder {
    /// Whether any recording runs.
    #[inline]
    pub fn is_active(&self) -> bool {
        self.is_active.load(Relaxed)
    }

    /// Adds an event to the recordings of its limit. The clock is read only for a key that is in a sample.
    pub fn add(&self, node: &Node, event: &Event<'_>, now: impl Fn() -> Now) {
        let Check { limit, key, .. } = *event.check;
        let recordings = self.recordings.read();

        for recording in recordings.iter().filter(|one| one.limit == limit.name() && one.origin == limit.origin()) {
            let handle = node.table().handle(limit.name(), Origin::Configured, key);
            if is_sampled(handle, recording.halvings.load(Relaxed)) {
                recording.add(node, event, KeyName { handle, variant: variant(event) }, now());
            }
        }
    }

    /// Takes the requests since the last poll. Returns `None` if the node has no room for the recording.
    pub fn poll(&self, poll: &Poll, now: Now) -> Option<RecordedPart> {
        let halvings = poll.halvings.min(HALVINGS_MAX);
        let mut recordings = self.recordings.write();
        let index = match recordings.iter().position(|recording| recording.is_asked_by(poll)) {
            Some(index) => index,
            None if recordings.len() == RECORDINGS_MAX => return None,
            None => {
                recordings.push(Recording::new(poll, halvings, now));
                recordings.len() - 1
            }
        };

        let recording = &mut recordings[index];
        let halvings = recording.halvings.fetch_max(halvings, Relaxed).max(halvings);
        let Unpolled { since, mut sample, full_at } =
            std::mem::replace(recording.unpolled.get_mut(), Unpolled::new(halvings, now));
        if poll.is_last {
            recordings.remove(index);
        }
        self.is_active.store(!recordings.is_empty(), Relaxed);
        drop(recordings);

        sample.shrink_to(halvings);
        Some(RecordedPart::new(sample, Nanos(since.wall)..full_at.unwrap_or(Nanos(now.wall)), full_at.is_some()))
    }

    /// Ends the recordings whose commands have gone away.
    pub fn expire(&self, now: Instant) {
        let mut recordings = self.recordings.write();
        recordings.retain_mut(|recording| now.since(recording.unpolled.get_mut().since.at) < EXPIRES_AFTER);
        self.is_active.store(!recordings.is_empty(), Relaxed);
    }
}

impl Poll {
    const fn origin(&self) -> Origin {
        if self.is_inline { Origin::Inline } else { Origin::Configured }
    }
}

impl Recording {
    fn new(poll: &Poll, halvings: u32, now: Now) -> Self {
        Self {
            id: poll.id,
            limit: poll.limit.clone(),
            origin: poll.origin(),
            halvings: AtomicU32::new(halvings),
            unpolled: Mutex::new(Unpolled::new(halvings, now)),
        }
    }

    /// The limit must be the same too, because it decides which keys are masked.
    fn is_asked_by(&self, poll: &Poll) -> bool {
        self.id == poll.id && self.limit == poll.limit && self.origin == poll.origin()
    }

    fn add(&self, node: &Node, &Event { action, check, decision }: &Event<'_>, name: KeyName, now: Now) {
        let time = Nanos(now.wall);
        let mut unpolled = self.unpolled.lock();
        if unpolled.full_at.is_some() {
            return;
        }

        let sample = &mut unpolled.sample;
        let describe = || {
            let rule = match action {
                // a charge that names no plan has that of the key's last check
                Action::Charge => node.usage(check.limit, check.key, now).ok()?.rule,
                _ => node.table().rule_of(check.limit, check.key, now)?,
            };
            let has_priority = rule.spec().reserve.iter().any(|reserve| reserve.priority == check.priority);
            let priority = has_priority.then(|| check.priority.into());
            Some(SampledKey { text: check.key.into(), rule, priority, start: None })
        };
        let Some(index) = sample.key(name, describe) else { return };

        let action = decision.map_or(action, |decision| action.after(check.cost, decision));
        let key = &mut sample.keys[index];
        if let Some(decision) = decision
            && key.start.is_none()
        {
            key.start = Some((time, earlier::uses(node, &key.rule, action, check, decision, now)));
        }

        let outcome = decision.map_or(Outcome::Allowed, Outcome::of);
        let stranded = decision.map_or(0, stranded);
        sample.requests.push(Request { time, cost: check.cost, key: index as u32, stranded, node: 0, action, outcome });

        let has_room = sample.make_room();
        if sample.halvings() > self.halvings.load(Relaxed) {
            self.halvings.store(sample.halvings(), Relaxed);
        }
        unpolled.full_at = (!has_room).then_some(time);
    }
}

/// See [`Request::stranded`].
fn stranded(decision: &Decision) -> u32 {
    let has_tokens = decision.reason.is_some() && (decision.has_tokens || decision.countable().is_none());
    let left = if has_tokens { decision.capacity.saturating_sub(decision.used) } else { 0 };
    left.try_into().unwrap_or(u32::MAX)
}

/// A hash of what can give the requests of one key different rules or reserves. The capacity reveals new settings.
fn variant(Event { check, decision, .. }: &Event<'_>) -> u64 {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let asked = match check.limit {
        LimitRef::Named(_) if check.priority == "normal" => 0,
        LimitRef::Named(_) => hasher.hash_one(check.priority),
        LimitRef::Plan(_, plan) => hasher.hash_one((check.priority, plan)),
        LimitRef::Inline(rule) => hasher.hash_one((rule.algorithm(), rule.rate(), rule.capacity())),
    };
    asked ^ decision.map_or(0, |decision| decision.capacity)
}
