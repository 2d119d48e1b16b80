//! Counts that a node could not send to its cluster, and brings along when it joins.
//!
//! They come from the table of an earlier run of the process, see `joining.rs`, or from a snapshot. The levels in a
//! snapshot don't say what the cluster lacks. So it also has the slots of this node that some other node may lack. A slot
//! is cumulative, so it does no harm if the cluster has it already.

use std::sync::Arc;

use super::Node;
use super::cluster::Cluster;
use crate::counts::{AWAY_MAX, Addition, Count, RunId, RunIndex, Slot};
use crate::key::KeyId;
use crate::limit::Rule;
use crate::link::wire::saved::{Part, SavedSlots, Unsent, decode_all};
use crate::table::{Entry, LastReset, Timing, Urgency};
use crate::time::{Nanos, Now};

/// What a node that joins knows of a key beyond the cluster's table.
pub(super) struct Brought<'a> {
    pub key: KeyId,
    pub rule: &'a Arc<Rule>,
    /// The last reset that the counts follow.
    pub reset: LastReset,
    /// Whether this node has made that reset while it had no run to report it in.
    pub is_reset_unreported: bool,
    /// The slots were counted after this time of the wall clock.
    pub began: u64,
    /// See [`Entry::bases`].
    pub bases: Vec<(u64, u64)>,
    pub counts: Vec<Count>,
}

impl Node {
    /// Adds to the cluster's table what a reset has not cancelled. A reset that the cluster lacks cancels its counts.
    pub(super) fn add_brought(&self, cluster: &mut Cluster, brought: Brought<'_>, now: Now) {
        let Brought { key, rule, reset, is_reset_unreported, began, bases, counts } = brought;
        let mut shard = self.shard(key).lock();
        let entry = shard.entry_for(key, rule, now);
        // a missing mark proves nothing, because the entry may have been evicted, or copied from version 0.2.0
        let is_unheard =
            is_reset_unreported || reset.carrier.is_some_and(|(run, report)| report > cluster.runs.complete(run));
        let is_news = is_unheard && reset.matters(rule, now) || counts.iter().any(|count| count.reset > 0);
        if is_news && reset.mark > entry.last_reset().mark {
            entry.repeat_reset(reset.mark, cluster.reset_stage(), now);
        }
        let missed = Some(entry.last_reset().mark).filter(|mark| *mark > reset.mark && entry.was_reset(now));
        for (part, tokens) in bases.into_iter().filter(|_| missed.is_none()) {
            entry.raise_base(rule, part, tokens, now);
        }
        for count in counts {
            cluster.runs.note(count.slot.run, count.slot.report);
            if missed.is_none_or(|mark| Nanos::from_millis(mark) < Nanos(began)) {
                let complete = cluster.runs.complete(count.slot.run);
                entry.count(&count, rule, complete, Timing::Open, self.standing().members, now);
            }
        }
        shard.news.add(key, Urgency::Urgent);
    }

    /// Adds one part of the snapshot's unsent counts to the cluster's table. Returns whether none is left.
    pub(super) fn add_unsent(&self, cluster: &mut Cluster, now: Now) -> bool {
        cluster.expire_unsent(now);
        let Some((_, bytes)) = cluster.unsent.pop() else { return true };
        let Ok((part, _, Some(Unsent { lineage, keys, .. }))) = decode_all(&bytes) else { return false };
        // a cluster that began from a snapshot has these counts in its levels
        if cluster.lineage.addition(&lineage, part.wall) != Addition::Slots {
            return false;
        }
        let runs = cluster.runs_of(&part);
        let run = |saved: RunIndex| runs.get(saved.0 as usize).copied().flatten();
        for SavedSlots { key, rule, reset, mut counts } in keys {
            let rule = part.rules.get(usize::from(rule)).and_then(|rule| self.catalog.read().described(rule));
            let Some(rule) = rule else { continue };
            let is_refilled = !rule.algorithm().windowed() && Nanos(now.wall).since(Nanos(part.wall)) >= rule.window();
            counts.retain_mut(|Count { slot, reset, .. }| {
                *reset = 0;
                run(slot.run).map(|run| slot.run = run).is_some() && slot.report > cluster.runs.complete(slot.run)
            });
            if !counts.is_empty() && !is_refilled {
                let carrier = reset.carrier.and_then(|(saved, report)| Some((run(saved)?, report)));
                let (key, reset) = (KeyId::from_bytes(key), LastReset { carrier, ..reset });
                let (began, bases) = (lineage.cluster, Vec::new());
                let brought = Brought { key, rule: &rule, reset, is_reset_unreported: false, began, bases, counts };
                self.add_brought(cluster, brought, now);
            }
        }
        cluster.unsent.is_empty()
    }
}

impl Cluster {
    /// Drops the unsent counts that are too old. The cluster may have forgotten which of them it has.
    pub(super) fn expire_unsent(&mut self, now: Now) {
        self.unsent.retain(|(saved, _)| Nanos(now.wall).since(Nanos(*saved)) < AWAY_MAX);
    }

    /// The runs that a part names. `None` stands for a folded one, whose slots can't be compared any more.
    fn runs_of(&mut self, part: &Part) -> Vec<Option<RunIndex>> {
        let ids = part.replicas.iter().map(|(node, number)| RunId { node: node.as_str().into(), number: *number });
        ids.map(|id| Some(self.runs.index(&id)).filter(|run| !self.runs.is_folded(*run))).collect()
    }

    /// Whether some node may have none of the counts: this node is alone, or a member was ended for its silence.
    pub(super) fn may_be_split(&self, now: Now) -> bool {
        self.membership.members() == 1 || self.membership.list().has_silent(now.at)
    }

    /// The slots of the node `me` under an entry that some other node may lack, with the entry's last reset. Their runs
    /// are numbered by `part`.
    pub(super) fn unsent_of(
        &self,
        entry: &Entry,
        (me, may_be_split): (&str, bool),
        part: &mut Part,
        now: Now,
    ) -> Option<(LastReset, Vec<Count>)> {
        let is_own = |slot: &Slot| !slot.is_restored && self.runs.id(slot.run).is_some_and(|id| *id.node == *me);
        let mut counts = entry.counts(|slot| (may_be_split || !self.runs.is_stable(slot)) && is_own(slot), now);
        if counts.is_empty() {
            return None;
        }
        let mut number = |run: RunIndex| {
            let id = self.runs.id(run)?;
            let known = part.replicas.iter().position(|(node, number)| *node == *id.node && *number == id.number);
            Some(RunIndex(known.unwrap_or_else(|| {
                part.replicas.push((id.node.to_string(), id.number));
                part.replicas.len() - 1
            }) as u32))
        };
        counts.retain_mut(|count| number(count.slot.run).map(|run| count.slot.run = run).is_some());
        let reset = entry.last_reset();
        Some((
            LastReset { carrier: reset.carrier.and_then(|(run, report)| Some((number(run)?, report))), ..reset },
            counts,
        ))
    }
}
