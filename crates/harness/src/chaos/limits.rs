//! The limits that get requests during the faults, and what each of them promises.

use spillgate::cli::demo::measure::Sample;

use super::load::Grant;
use crate::overshoot::certain_overshoot;

/// For the overloaded buckets: tokens a second, and the burst.
pub const RATE: f64 = 100.0;
pub const BURST: f64 = 100.0;
/// The capacity of the bucket that never runs out. Its level shows how many tokens were counted.
pub const ROOMY: u64 = 1_000_000;
/// The tokens in each window, and its length.
const WINDOW: u64 = 200;
const WINDOW_SECS: f64 = 2.0;
/// The default `max_overshoot` of `bounded`, as a part of the burst.
const MAX_OVERSHOOT: f64 = 0.05;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Roomy,
    Quota,
    Strict,
    /// With `on_partition = "share"`.
    Bounded,
    /// With the default settings, so each side of a partition has the whole limit.
    Continuing,
    Window,
}

pub const LIMITS: [Limit; 6] =
    [Limit::Roomy, Limit::Quota, Limit::Strict, Limit::Bounded, Limit::Continuing, Limit::Window];
/// The limits that neither run out nor refill during a run: a bucket and a window, each of [`ROOMY`] tokens.
pub const QUOTAS: [Limit; 2] = [Limit::Roomy, Limit::Quota];

impl Limit {
    pub const fn name(self) -> &'static str {
        match self {
            // the name that the harness for daemons uses
            Self::Roomy => "api",
            Self::Quota => "quota",
            Self::Strict => "strict",
            Self::Bounded => "bounded",
            Self::Continuing => "continuing",
            Self::Window => "window",
        }
    }

    /// The allowed overshoot in a round in which that many grants may have died with their node.
    pub fn promised(self, forgotten: usize) -> f64 {
        forgotten as f64 + if matches!(self, Self::Bounded | Self::Continuing) { MAX_OVERSHOOT * BURST } else { 0.0 }
    }

    /// By how much these grants certainly exceed the limit. All of them were made while requests came without a pause.
    /// `sides` are the groups of nodes that may have taken each other for dead.
    pub fn over(self, grants: &[Grant], sides: &[&[usize]]) -> f64 {
        if self != Self::Continuing {
            return self.over_together(grants.iter());
        }

        let at_side = |side: &&[usize]| self.over_together(grants.iter().filter(|g| side.contains(&g.node)));
        sides.iter().map(at_side).fold(0.0, f64::max)
    }

    fn over_together<'g>(self, grants: impl Iterator<Item = &'g Grant>) -> f64 {
        let of_it = grants.filter(|g| g.limit == self);
        match self {
            Self::Roomy | Self::Quota => 0.0,
            Self::Strict | Self::Bounded | Self::Continuing => {
                let response = |g: &Grant| Sample { node: g.node, sent: g.sent, answered: g.answered, allowed: true };
                certain_overshoot(&of_it.map(response).collect::<Vec<_>>(), RATE, BURST)
            }
            Self::Window => {
                // a grant certainly belongs to a window if both its request and its response are within it
                let number = |g: &Grant| g.wall.map(|at| (at.as_secs_f64() / WINDOW_SECS) as u64);
                let mut windows = std::collections::BTreeMap::<u64, u64>::new();
                of_it.map(number).filter(|[sent, answered]| sent == answered).for_each(|[window, _]| {
                    *windows.entry(window).or_default() += 1;
                });
                windows.values().map(|n| *n as f64 - WINDOW as f64).fold(0.0, f64::max)
            }
        }
    }

    /// The grants of each node, as the wall-clock milliseconds of request and response, modulo a minute. A seed does
    /// not repeat the timing of a failure, so its message must show this.
    pub fn timeline(self, grants: &[Grant]) -> String {
        let mut nodes = std::collections::BTreeMap::<usize, String>::new();
        for grant in grants.iter().filter(|grant| grant.limit == self) {
            let [sent, answered] = grant.wall.map(|at| at.as_millis() % 60_000);
            *nodes.entry(grant.node).or_default() += &format!(" {sent}-{answered}");
        }
        let offsets = || grants.iter().map(|grant| grant.wall[1].saturating_sub(grant.answered));
        let set_by = offsets().max().unwrap_or_default() - offsets().min().unwrap_or_default();
        let lines: String = nodes.iter().map(|(node, times)| format!("node {node}:{times}\n")).collect();
        format!("{lines}the machine's wall clock was set by at most {set_by:?}")
    }
}

/// The limits as configuration. `roomy` is the capacity of the limit that never runs out.
pub fn configured(roomy: u64) -> String {
    format!(
        "[[limit]]\nname = \"api\"\nrate = \"1/h\"\nburst = {roomy}\n\
         [[limit]]\nname = \"quota\"\nalgorithm = \"fixed-window\"\nrate = \"{ROOMY}/365d\"\naccuracy = \"strict\"\n\
         [[limit]]\nname = \"strict\"\nrate = \"{RATE}/s\"\nburst = {BURST}\naccuracy = \"strict\"\n\
         [[limit]]\nname = \"bounded\"\nrate = \"{RATE}/s\"\nburst = {BURST}\naccuracy = \"bounded\"\n\
         on_partition = \"share\"\n\
         [[limit]]\nname = \"continuing\"\nrate = \"{RATE}/s\"\nburst = {BURST}\n\
         [[limit]]\nname = \"window\"\nalgorithm = \"fixed-window\"\nrate = \"{WINDOW}/{WINDOW_SECS}s\"\naccuracy = \
         \"strict\"\n"
    )
}
