//! Remembers peers that vanished without leaving. The cluster forgets them after `forget_after`, but they are still
//! down, or cut off and granting the whole limit. Also remembers all peers that are gone, because lists lack their rows.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long a peer counts as away. After that, its machine is taken to be gone for good.
const AWAY_MAX: Duration = Duration::from_secs(24 * 3600);
/// The most peers that are remembered.
const REMEMBERED_MAX: usize = 1024;

/// A member at one moment.
pub(super) struct Sighting {
    pub(super) node: String,
    pub(super) incarnation: u64,
    /// Whether it has been silent for so long that it is not just busy.
    pub(super) is_lost: bool,
}

/// The members at the last look, and the peers that are away.
#[derive(Default)]
pub(super) struct Absences {
    members: BTreeMap<String, Member>,
    /// The oldest first, each with the time at which the cluster forgot it.
    away: Vec<(String, Instant)>,
    /// The peers that have gone in any way and are not back, the oldest first.
    gone: Vec<(String, Instant)>,
    changed_at: Option<Instant>,
}

struct Member {
    incarnation: u64,
    is_lost: bool,
    /// Whether a new node has joined while this one was lost.
    is_replaced: bool,
}

impl Absences {
    /// Notes the present members. Call this about every second.
    pub(super) fn look(&mut self, present: impl IntoIterator<Item = Sighting>, now: Instant) {
        let mut before = std::mem::take(&mut self.members);
        let mut strangers = 0;
        for Sighting { node, incarnation, is_lost } in present {
            let known = before.remove(&node);
            if known.as_ref().is_none_or(|known| known.incarnation != incarnation) {
                self.changed_at = Some(now);
            }
            match self.away.iter().position(|(away, _)| *away == node) {
                Some(place) => drop(self.away.remove(place)),
                None => strangers += usize::from(known.is_none() && !is_lost),
            }
            let is_replaced = is_lost && known.is_some_and(|known| known.is_replaced);
            self.members.insert(node, Member { incarnation, is_lost, is_replaced });
        }
        if !before.is_empty() {
            self.changed_at = Some(now);
        }

        self.gone.retain(|(node, _)| !self.members.contains_key(node));
        self.gone.extend(before.keys().map(|node| (node.clone(), now)));
        self.gone.drain(..self.gone.len().saturating_sub(REMEMBERED_MAX));

        let vanished = before.into_iter().filter(|(_, member)| member.is_lost && !member.is_replaced);
        self.away.extend(vanished.map(|(node, _)| (node, now)));
        self.away.retain(|(_, since)| now.duration_since(*since) < AWAY_MAX);
        self.away.truncate(REMEMBERED_MAX);
        self.replace(strangers);
    }

    /// Lets new nodes take the places of lost ones, because a new machine or pod usually has a new name.
    fn replace(&mut self, new: usize) {
        let replaced = self.away.drain(..new.min(self.away.len())).count();
        let lost = self.members.values_mut().filter(|member| member.is_lost && !member.is_replaced);
        lost.take(new - replaced).for_each(|member| member.is_replaced = true);
    }

    /// The names of the peers that are away.
    pub(super) fn away(&self) -> Vec<String> {
        self.away.iter().map(|(node, _)| node.clone()).collect()
    }

    /// The names of the peers that were members at some moment in that `time` before `now`. The latest come first.
    pub(super) fn members_within(&self, time: Duration, now: Instant) -> Vec<String> {
        let gone = self.gone.iter().rev().take_while(|(_, since)| now.duration_since(*since) <= time);
        self.members.keys().chain(gone.map(|(node, _)| node)).cloned().collect()
    }

    /// When a member last came, went or restarted.
    pub(super) const fn changed_at(&self) -> Option<Instant> {
        self.changed_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The peers that are away after these looks, one a minute. A capital letter is a member that is lost.
    fn away_after(looks: &[&str]) -> String {
        let mut absences = Absences::default();
        let start = Instant::now();
        for (minute, members) in (0..).zip(looks) {
            let seen =
                |c: char| Sighting { node: c.to_lowercase().collect(), incarnation: 1, is_lost: c.is_uppercase() };
            absences.look(members.chars().map(seen), start + minute * Duration::from_secs(60));
        }
        absences.away().concat()
    }

    #[test]
    fn a_peer_is_away_until_it_returns_or_is_replaced() {
        for (looks, away) in [
            (&["bc", "bC", "b"][..], "c"),
            (&["bc", "bC"], ""),
            (&["bc", "b"], ""),
            (&["bc", "bC", "bc", "b"], ""),
            (&["bc", "BC", "", "c"], "b"),
            (&["bc", "bC", "b", "bd"], ""),
            (&["bc", "bC", "bCd", "bCd", "bd"], ""),
            (&["bc", "bcd", "bCd", "bd"], "c"),
        ] {
            assert_eq!(away_after(looks), away, "{looks:?}");
        }
    }

    #[test]
    fn a_peer_that_has_left_is_named_once_and_only_for_times_in_which_it_ran() {
        let mut absences = Absences::default();
        let start = Instant::now();
        let minute = Duration::from_secs(60);
        for (minutes, members) in (0..).zip(["bcd", "b", "bc", "bc", "b"]) {
            let seen = |c: char| Sighting { node: c.to_string(), incarnation: 1, is_lost: false };
            absences.look(members.chars().map(seen), start + minutes * minute);
        }

        let within = |minutes: u32| absences.members_within(minutes * minute, start + 6 * minute).concat();
        assert_eq!([1, 2, 4, 5].map(within), ["b", "bc", "bc", "bcd"]);
    }

    #[test]
    fn a_peer_is_away_for_a_day_at_most() {
        let looks = |minutes: usize| [vec!["C"], vec![""; minutes]].concat();
        assert_eq!((away_after(&looks(1440)), away_after(&looks(1441))), ("c".to_owned(), String::new()));
    }
}
