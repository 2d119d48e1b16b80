//! The links between endpoints. They decide whether a message arrives, and when.

use std::collections::BTreeMap;

use spillgate_core::time::Nanos;

use crate::observe::{Channel, Fate};
use crate::random::{Purpose, Random};
use crate::scenario::{Endpoint, Latency, LinkChange, LinkState, Profile, Scenario};

/// A stream sends a lost message again after one and a half round trips plus this time. The wait doubles with each
/// attempt.
const RESEND_FIRST: Nanos = Nanos::from_millis(5);
/// A stream gives up its connection when it would have to wait longer than this.
const RESEND_LAST: Nanos = Nanos::from_secs(3);
/// A stream needs acknowledgements. As in the daemon, it carries nothing once the way back has been cut for this long.
const UNACKNOWLEDGED_MAX: Nanos = Nanos::from_secs(5);

/// The present state of a link.
#[derive(Clone, Copy, Debug)]
struct Link {
    profile: u16,
    /// Since when all messages are lost.
    cut: Option<Nanos>,
    /// Messages are held back until then.
    clogged: Nanos,
}

/// A change of links that is in effect.
#[derive(Debug)]
struct Active {
    id: u64,
    change: LinkChange,
    since: Nanos,
    until: Nanos,
}

/// What happens to a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Journey {
    /// Whether it arrives, and why not.
    pub fate: Fate,
    /// When it arrives, if it does.
    pub arrives: Option<Nanos>,
    /// When a duplicate arrives, if there is one.
    pub again: Option<Nanos>,
    /// When the stream sends a lost message again. `None` for datagrams, and if the stream gives up.
    pub resend: Option<Nanos>,
}

impl Journey {
    const fn with_fate(fate: Fate) -> Self {
        Self { fate, arrives: None, again: None, resend: None }
    }
}

/// All links between the nodes and the central store.
#[derive(Debug)]
pub struct Links {
    endpoints: usize,
    profiles: Vec<Profile>,
    /// For each sender and receiver, the profile of the link while no change is in effect.
    base: Vec<u16>,
    now: Vec<Link>,
    active: Vec<Active>,
    /// When a link with limited bandwidth will have sent all queued messages.
    busy: BTreeMap<(Endpoint, Endpoint), Nanos>,
    /// When the last message of each stream arrives. Later messages can't arrive earlier.
    in_order: BTreeMap<(Endpoint, Endpoint), Nanos>,
    datagram_bytes: usize,
    /// One generator for each sender.
    random: Vec<Random>,
}

impl Links {
    /// Creates the links as the scenario describes them, without changes.
    #[must_use]
    pub fn new(scenario: &Scenario, seed: u64) -> Self {
        let endpoints = scenario.nodes.all.len() + 1;
        let network = &scenario.network;
        let mut profiles = vec![network.default];
        let mut base = vec![0u16; endpoints * endpoints];
        for rule in &network.links {
            let index = u16::try_from(profiles.len()).unwrap_or(u16::MAX);
            profiles.push(rule.profile);
            for from in &rule.from {
                for to in &rule.to {
                    base[from * endpoints + to] = index;
                    if rule.both {
                        base[to * endpoints + from] = index;
                    }
                }
            }
        }

        let senders = u32::try_from(endpoints).unwrap_or(u32::MAX);
        let mut links = Self {
            endpoints,
            profiles,
            now: Vec::new(),
            base,
            active: Vec::new(),
            busy: BTreeMap::new(),
            in_order: BTreeMap::new(),
            datagram_bytes: network.datagram_bytes,
            random: (0..senders).map(|from| Random::new(seed, Purpose::Network(from))).collect(),
        };
        links.apply();
        links
    }

    /// Computes the state of every link from `base` and the changes in effect, applied in the order in which they
    /// began.
    fn apply(&mut self) {
        let plain = |profile: &u16| Link { profile: *profile, cut: None, clogged: Nanos::ZERO };
        self.now = self.base.iter().map(plain).collect();
        self.profiles.truncate(1 + usize::from(self.base.iter().copied().max().unwrap_or(0)));
        for active in &self.active {
            let changed = match active.change.how {
                LinkState::Changed(profile) => {
                    self.profiles.push(profile);
                    u16::try_from(self.profiles.len() - 1).unwrap_or(u16::MAX)
                }
                LinkState::Cut | LinkState::Clogged => 0,
            };
            for (from, to) in &active.change.links {
                let link = &mut self.now[from * self.endpoints + to];
                match active.change.how {
                    LinkState::Cut => link.cut = link.cut.or(Some(active.since)),
                    LinkState::Clogged => link.clogged = link.clogged.max(active.until),
                    LinkState::Changed(_) => link.profile = changed,
                }
            }
        }
    }

    /// Applies a change that [`Links::restore`] ends. If it holds back messages, they travel at `until`.
    pub fn change(&mut self, id: u64, change: LinkChange, since: Nanos, until: Nanos) {
        self.active.push(Active { id, change, since, until });
        self.apply();
    }

    /// Ends a change and returns its label. Returns `None` if [`Links::heal`] has ended it already.
    pub fn restore(&mut self, id: u64) -> Option<String> {
        let place = self.active.iter().position(|a| a.id == id)?;
        let label = self.active.remove(place).change.label;
        self.apply();
        Some(label)
    }

    /// Ends all changes and returns their labels.
    pub fn heal(&mut self) -> Vec<String> {
        let labels = self.active.drain(..).map(|a| a.change.label).collect();
        self.apply();
        labels
    }

    /// Whether all messages in this direction are lost.
    #[must_use]
    pub fn cut(&self, from: Endpoint, to: Endpoint) -> bool {
        self.now[from * self.endpoints + to].cut.is_some()
    }

    /// Whether some link is clogged, or has another profile than at the start.
    #[must_use]
    pub fn are_degraded(&self) -> bool {
        self.active.iter().any(|active| active.change.how != LinkState::Cut)
    }

    /// Whether messages get through in both directions.
    #[must_use]
    pub fn talk(&self, a: Endpoint, b: Endpoint) -> bool {
        !self.cut(a, b) && !self.cut(b, a)
    }

    /// The number of groups among `nodes` between which no message travels both ways, directly or through another node.
    ///
    /// A link that loses most messages counts as cut, because it can be silent for seconds.
    #[must_use]
    pub fn islands(&self, mut nodes: Vec<Endpoint>) -> usize {
        let carries = |from: Endpoint, to: Endpoint| {
            let link = self.now[from * self.endpoints + to];
            link.cut.is_none() && link.clogged == Nanos::ZERO && self.profiles[usize::from(link.profile)].loss <= 0.5
        };
        let flows = |a, b| carries(a, b) && carries(b, a);

        let mut islands = 0;
        while let Some(first) = nodes.pop() {
            islands += 1;
            let mut reached = vec![first];
            while let Some(node) = reached.pop() {
                reached.extend(nodes.extract_if(.., |other| flows(node, *other)));
            }
        }
        islands
    }

    /// The typical round-trip time, assuming the same latency in both directions.
    #[must_use]
    pub fn trip(&self, (from, to): (Endpoint, Endpoint)) -> Nanos {
        typical(&self.profiles[usize::from(self.now[from * self.endpoints + to].profile)]).times(2)
    }

    /// Sends a message and returns what happens to it. `tries` is the number of earlier attempts of its stream.
    pub fn carry(
        &mut self,
        now: Nanos,
        (from, to): (Endpoint, Endpoint),
        channel: Channel,
        bytes: usize,
        tries: u32,
    ) -> Journey {
        if channel == Channel::Datagram && bytes > self.datagram_bytes {
            return Journey::with_fate(Fate::TooLong);
        }

        let link = self.now[from * self.endpoints + to];
        let profile = self.profiles[usize::from(link.profile)];
        let resend = || {
            let pause = RESEND_FIRST.plus(typical(&profile).times(3)).times(1 << tries.min(16));
            (channel == Channel::Stream && pause <= RESEND_LAST).then(|| now.plus(pause))
        };

        let way_back = if channel == Channel::Stream { self.now[to * self.endpoints + from].cut } else { None };
        if link.cut.is_some() || way_back.is_some_and(|since| now.since(since) >= UNACKNOWLEDGED_MAX) {
            return Journey { resend: resend(), ..Journey::with_fate(Fate::Cut) };
        }
        let random = &mut self.random[from];
        if random.happens(profile.loss) {
            return Journey { resend: resend(), ..Journey::with_fate(Fate::Lost) };
        }

        let mut sent = now.max(link.clogged);
        if let Some(bandwidth) = profile.bandwidth {
            let busy = self.busy.entry((from, to)).or_default();
            if busy.since(now) > profile.queue {
                return Journey { resend: resend(), ..Journey::with_fate(Fate::Full) };
            }
            let takes = bytes as u128 * 8 * u128::from(Nanos::SECOND.0) / u128::from(bandwidth);
            *busy = (*busy).max(now).plus(Nanos(u64::try_from(takes).unwrap_or(u64::MAX)));
            sent = sent.max(*busy);
        }

        let mut arrives = sent.plus(delay(&profile, random));
        if channel == Channel::Stream {
            let last = self.in_order.entry((from, to)).or_default();
            arrives = arrives.max(*last);
            *last = arrives;
            return Journey { arrives: Some(arrives), ..Journey::with_fate(Fate::Carried) };
        }

        if random.happens(profile.reorder) {
            arrives = arrives.plus(Nanos(random.between(0, profile.reorder_by.0)));
        }
        let again = random.happens(profile.duplicate).then(|| sent.plus(delay(&profile, random)));
        let fate = if again.is_some() { Fate::Doubled } else { Fate::Carried };
        Journey { fate, arrives: Some(arrives), again, resend: None }
    }
}

/// The typical latency of a message in one direction.
fn typical(profile: &Profile) -> Nanos {
    match profile.latency {
        Latency::Fixed(time) | Latency::LogNormal { median: time, .. } => time,
        Latency::Uniform(least, most) => Nanos(least.0.midpoint(most.0)),
    }
}

fn delay(profile: &Profile, random: &mut Random) -> Nanos {
    let latency = match profile.latency {
        Latency::Fixed(time) => time,
        Latency::Uniform(least, most) => Nanos(random.between(least.0, most.0)),
        Latency::LogNormal { median, sigma } => {
            Nanos((median.0 as f64 * crate::math::exp(sigma * random.normal())) as u64)
        }
    };
    if profile.jitter == Nanos::ZERO { latency } else { latency.plus(Nanos(random.between(0, profile.jitter.0))) }
}
