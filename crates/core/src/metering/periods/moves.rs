//! Decides in which row tokens are billed after an administrator has changed the key's calendar.
//!
//! [`crate::metering`] defines *calendar*, *stay* and *row*. Tokens remain in the stay in which their node has counted
//! them. A [`Move`] says that they are listed in the row of another period. If the new period is shorter, there is no
//! move, and the old row *rests* until its own end.
//!
//! Nodes tell each other their moves, and a row follows from the counts and the moves alone. So all nodes list the same
//! rows, in whichever order they have heard of grants and changes.
//!
//! A key can return to a period whose tokens have moved. It then begins another stay in that period. The stay's number
//! is the time of the return (see [`StayNumber`]), and only later moves apply to it.
//!
//! A row shows the plan of the last move into it. So a change of only the plan or the rate is a move from a period into
//! itself, which is called a move *in place*.

use std::sync::Arc;

use super::{Numbered, Periods};
use crate::cluster::wire::{KeyItem, MOVES_KEPT};
use crate::metering::Ended;
use crate::model::amount::Amount;
use crate::model::limit::{Period, Rule, StayNumber};
use crate::model::time::{Now, WallNanos};

impl Rule {
    /// Whether usage under this rule remains in its own row when the key gets the rule `other`, instead of moving into
    /// the new period.
    ///
    /// It does if this rule is metered, and `other` has shorter periods or is not metered. For example, a month's usage
    /// that moved into a day's row would be dropped too early.
    pub(crate) fn outlasts(&self, other: &Self) -> bool {
        let is_dropped_sooner = !other.is_metered() || other.window() < self.window();
        self.is_metered() && is_dropped_sooner
    }

    /// The *terms* that a row takes from this rule: the plan, whether the rate is unlimited, the capacity without a
    /// top-up, the number of ended periods that are kept, and the included tokens.
    pub(crate) fn row_terms(&self) -> (Option<&Arc<str>>, bool, u64, u8, Option<u64>) {
        (self.plan(), self.rate().is_unlimited(), self.capacity() - self.extra(), self.history(), self.included())
    }
}

/// Says that the tokens in the row of the period `from` are billed in the row of the period `into`.
#[derive(Clone, Debug)]
pub struct Move {
    /// Orders the moves of a key. This is the wall-clock time of the change, raised if necessary so that it follows all
    /// moves that were known then.
    pub at: u64,
    pub from: Period,
    into: Period,
    /// The rule under which `into` has the number `part`.
    rule: Arc<Rule>,
    part: u64,
    /// Whether this node has sent the move to its peers.
    is_reported: bool,
}

impl Move {
    pub fn new(at: u64, from: Period, into: Numbered<'_>) -> Self {
        Self { at, from, into: into.period(), rule: Arc::clone(into.rule.plain()), part: into.part, is_reported: false }
    }

    pub const fn target(&self) -> Numbered<'_> {
        Numbered { rule: &self.rule, part: self.part }
    }

    /// The message that tells a peer of this move. It must be sent with the rule of [`Self::target`], which gives
    /// `part` its meaning.
    pub const fn item(&self) -> KeyItem {
        KeyItem::Move { at: self.at, from: self.from, part: self.part }
    }

    /// Whether the move leads from a period into itself. Such a move only changes the plan or the rate that the row
    /// shows.
    pub fn is_in_place(&self) -> bool {
        self.from == self.into
    }

    /// Whether the move takes tokens out of the row of `period`.
    fn leaves(&self, period: Period) -> bool {
        self.from == period && !self.is_in_place()
    }

    /// The order in which moves apply, which is the same at all nodes. If two moves leave one period at the same time,
    /// the first in this order takes the tokens.
    fn order(&self) -> impl Ord {
        (self.at, self.from, self.into, self.rule.row_terms())
    }
}

impl Periods {
    /// The moves, the oldest first.
    pub fn moves(&self) -> &[Move] {
        &self.moves
    }

    /// Passes each move that this node has not sent to its peers to `send`.
    pub fn report_moves(&mut self, mut send: impl FnMut(&Move)) {
        for one in self.moves.iter_mut().filter(|one| !one.is_reported) {
            one.is_reported = true;
            send(one);
        }
    }

    /// Adds the moves that the count lacks. Returns whether any was added.
    ///
    /// Of the moves in place of one period, only the latest is kept. If there are then more than `MOVES_KEPT` moves,
    /// the stays of each row are merged, and older moves are forgotten.
    pub fn add_moves(&mut self, running: Numbered<'_>, more: &[Move]) -> bool {
        let mut all = std::mem::take(&mut self.moves).into_vec();
        let mut has_new_moves = false;
        for one in more {
            let Err(position) = all.binary_search_by(|known| known.order().cmp(&one.order())) else { continue };
            let is_alike = |known: &Move| one.is_in_place() && known.is_in_place() && known.into == one.into;
            if !all[position..].iter().any(is_alike) {
                let replaced = all.extract_if(.., |known| is_alike(known)).count();
                all.insert(
                    position - replaced,
                    Move { rule: one.rule.with_tag_of(running.rule), is_reported: false, ..one.clone() },
                );
                has_new_moves = true;
            }
        }
        self.moves = all.into();
        if self.moves.len() > MOVES_KEPT {
            self.merge_stays(running);
            self.forget_older_moves();
        }
        has_new_moves
    }

    /// Bounds the number of moves by forgetting older ones. The newest `MOVES_KEPT / 2` moves are kept.
    ///
    /// Of the older moves, the last one out of each period is kept too, as far as there is room. The refund of an old
    /// lease needs it to find the row that now has the lease's tokens.
    fn forget_older_moves(&mut self) {
        let (older, newer) = self.moves.split_at(self.moves.len() - MOVES_KEPT / 2);
        let is_last_out = |one: &&Move| !self.moves.iter().any(|later| later.at > one.at && later.leaves(one.from));
        let kept: Vec<&Move> = older.iter().filter(is_last_out).collect();
        self.moves = kept[kept.len().saturating_sub(MOVES_KEPT / 4)..].iter().copied().chain(newer).cloned().collect();
    }

    /// Moves rows into the `running` period after a change of the calendar. Returns whether any row has moved.
    ///
    /// The candidates are the row `left`, which the key has just left, and the rows in which peers have counted under
    /// another calendar. A row moves only if its period includes the present and is not longer than the running one.
    /// The key has had its new rule since the wall-clock time `since`.
    pub fn move_into(&mut self, running: Numbered<'_>, left: Option<Period>, since: WallNanos, now: Now) -> bool {
        let at = self.next_time(since);
        let mut moves = Vec::new();
        for position in 0..self.ended.len() {
            let is_foreign = std::mem::take(&mut self.ended[position].is_foreign);
            let row = self.row_of(self.ended[position].numbered());
            let from = row.period();
            let is_candidate = is_foreign || Some(from) == left;
            if is_candidate && from != running.period() && row.may_count_in(running, now) {
                moves.push(Move::new(at, from, running));
            }
        }
        self.add_moves(running, &moves)
    }

    /// Moves the rows for which `is_wrong` returns true into the `running` period, unless that is shorter. Their tokens
    /// were counted under a wrong clock. Returns whether any row has moved.
    pub fn move_rows(&mut self, running: Numbered<'_>, is_wrong: impl Fn(Period) -> bool, now: Now) -> bool {
        let last_stay = self.ended.iter().map(|ended| ended.rule().stay().since()).max().unwrap_or(0);
        let at = self.next_time(now.wall.max(last_stay.saturating_add(1)));
        let rows = self.ended.iter().map(|ended| self.row_of(ended.numbered()));
        let wrong = rows.filter(|row| is_wrong(row.period()) && !row.rule.outlasts(running.rule));
        let moves: Vec<Move> = wrong.map(|row| Move::new(at, row.period(), running)).collect();
        self.add_moves(running, &moves)
    }

    /// Forgets the moves for which `keep` returns false.
    pub fn retain_moves(&mut self, keep: impl Fn(&Move) -> bool) {
        self.moves = self.moves.iter().filter(|one| keep(one)).cloned().collect();
    }

    /// The rule of the last move into the row of `period`.
    pub fn rule_by_moves(&self, period: Period) -> Option<Numbered<'_>> {
        self.moves.iter().rfind(|one| one.into == period).map(Move::target)
    }

    /// Makes the row of the period `own` show the plan and the rate of `own.rule`, by adding a move from that period
    /// into itself. Returns whether the row has changed.
    ///
    /// The key has had that rule since the wall-clock time `since`. `before` is the rule that the row has shown so far,
    /// if no move leads into it.
    pub fn set_terms(
        &mut self,
        running: Numbered<'_>,
        own: Numbered<'_>,
        before: Option<&Rule>,
        since: WallNanos,
    ) -> bool {
        let known = self.rule_by_moves(own.period()).map(|last| &**last.rule).or(before);
        let is_new = known.is_none_or(|known| known.row_terms() != own.rule.row_terms());
        is_new && self.add_moves(running, &[Move::new(self.next_time(since), own.period(), own)])
    }

    /// Returns a move that settles which plan and rate a row shows, if this node and a peer disagree on them.
    ///
    /// The peer has counted in `stay` under other terms than this node has for that stay, so one of the two has missed
    /// a change. The move states this node's terms, and has the time 0, so that any real change overrides it. No move
    /// is needed if one already leads into the row. `is_ended` is false if `stay` is the running stay.
    pub fn move_for_dispute(&self, running: Numbered<'_>, stay: Numbered<'_>, is_ended: bool) -> Option<Move> {
        if !stay.rule.is_metered() {
            return None;
        }
        let own = if is_ended { self.find(stay)?.numbered() } else { running };
        let differs = own.rule.is_metered() && own.rule.row_terms() != stay.rule.row_terms();
        (differs && self.rule_by_moves(own.period()).is_none()).then(|| Move::new(0, own.period(), own))
    }

    /// The number of the stay of a key that returns to a period at the wall-clock time `since`.
    pub fn next_stay(&self, since: WallNanos) -> StayNumber {
        StayNumber::of_return(self.next_time(since))
    }

    /// The time to give a new move or stay. That is `since`, unless a known move or the stay after a reset is as late.
    pub fn next_time(&self, since: WallNanos) -> u64 {
        let stays = self.cancellations.iter().map(|one| one.stays.end.since());
        let last = stays.chain(self.moves.last().map(|last| last.at)).max();
        last.map_or(since, |last| since.max(last.saturating_add(1)))
    }

    /// Follows the tokens that were in `period` at the time `since` through all later moves, and returns the last of
    /// these moves. `None` if the tokens have not moved.
    fn last_move(&self, mut period: Period, mut since: WallNanos) -> Option<&Move> {
        let mut last = None;
        for one in &self.moves {
            if one.at > since && one.leaves(period) {
                period = one.into;
                since = one.at;
                last = Some(one);
            }
        }
        last
    }

    /// The period in whose row the tokens of `stay` are billed. That is the stay's own period, unless its tokens have
    /// moved.
    pub fn row_of<'a>(&'a self, stay: Numbered<'a>) -> Numbered<'a> {
        if self.moves.is_empty() {
            return stay;
        }
        self.last_move(stay.period(), stay.rule.stay().since()).map_or(stay, Move::target)
    }

    /// Whether a move has taken the tokens of the `running` stay to the row of another period. That happens if a peer
    /// has heard of a change of the calendar before this node, and has sent its move.
    pub fn is_moved_away(&self, running: Numbered<'_>) -> bool {
        !self.moves.is_empty() && running.metered_period().is_some_and(|own| self.row_of(running).period() != own)
    }

    /// The period whose row now has whatever was added to `period` at the wall-clock time `wall`, such as a top-up.
    pub fn row_at(&self, running: Numbered<'_>, period: Period, wall: WallNanos) -> Period {
        self.last_move(period, self.stay_at(running, period, wall).since()).map_or(period, |last| last.into)
    }

    /// The periods whose tokens may be in the row of `period`: that period, and those that tokens have moved out of.
    pub fn sources(&self, period: Period) -> Vec<Period> {
        let left = self.moves.iter().filter(|one| !one.is_in_place()).map(|one| one.from);
        let mut all = Vec::from_iter(left.chain([period]));
        all.sort_unstable();
        all.dedup();
        all
    }

    /// The last stay in `period` that had begun by the wall-clock time `wall`.
    fn stay_at(&self, running: Numbered<'_>, period: Period, wall: WallNanos) -> StayNumber {
        let stays = self.ended.iter().map(Ended::numbered).chain([running]);
        let later = stays.filter(|stay| stay.rule.stay() != StayNumber::FIRST && stay.period() == period);
        let begun = later.map(|stay| stay.rule.stay()).filter(|number| number.since() <= wall);
        begun.max().unwrap_or(StayNumber::FIRST)
    }

    /// The period whose row now has the tokens that `one` has moved.
    fn destination(&self, one: &Move) -> Period {
        self.last_move(one.into, one.at).unwrap_or(one).into
    }

    /// The periods whose tokens were last moved out, and have ended up in a row other than the `running` one. The
    /// running period itself is left out.
    pub fn moved_elsewhere(&self, running: Numbered<'_>) -> impl Iterator<Item = Period> {
        let own = running.metered_period();
        let left = self.moves.iter().filter(|one| !one.is_in_place()).map(|one| one.from);
        left.filter(move |from| {
            let last = self.moves.iter().rfind(|one| one.leaves(*from));
            Some(*from) != own && last.is_some_and(|last| Some(self.destination(last)) != own)
        })
    }

    /// The wall-clock time since which the tokens in the row of `period` have been counted. That is the start of the
    /// period, unless tokens have moved into it.
    pub fn began(&self, period: Period) -> u64 {
        let arrived = self.moves.iter().filter(|one| !one.is_in_place() && self.destination(one) == period);
        arrived.map(|one| one.from.starts).filter(|starts| *starts < period.ends).min().unwrap_or(period.starts)
    }

    /// Forgets the moves between periods that are over, unless their tokens are in one of these `rows`.
    pub(super) fn prune_moves(&mut self, rows: &[Period], now: Now) {
        let is_needed = |one: &&Move| {
            let destination = self.destination(one);
            one.from.ends.max(destination.ends) > now.wall || rows.contains(&destination)
        };
        self.moves = self.moves.iter().filter(is_needed).cloned().collect();
    }

    /// Replaces the stays of each row with a single stay that has their sum.
    ///
    /// This loses which period the tokens were counted in. So if this node hears of an earlier move afterwards, that
    /// move no longer applies to them.
    pub fn merge_stays(&mut self, running: Numbered<'_>) {
        self.ended = self.merged(running, None).into();
    }

    /// Sums up the stays of each row, and returns one stay for each row, sorted by the end of the period. `own` is the
    /// running stay, if that is to be included.
    pub fn merged(&self, running: Numbered<'_>, own: Option<&Ended>) -> Vec<Ended> {
        let mut rows: Vec<(Period, Ended)> = Vec::new();
        for stay in self.ended.iter().chain(own) {
            let period = self.row_of(stay.numbered()).period();
            let position = rows.iter().position(|(known, _)| *known == period).unwrap_or_else(|| {
                let is_running = running.metered_period() == Some(period);
                // Take the row's plan from a stay that has usage. Nodes may disagree on the plan of an empty stay, and
                // must all list the same row.
                let last_used = || self.ended.iter().rfind(|one| one.is_used() && one.period() == period);
                let by_stays = || last_used().unwrap_or(stay).numbered();
                let row = if is_running { running } else { self.rule_by_moves(period).unwrap_or_else(by_stays) };
                let moved_out = self.moves.iter().rfind(|one| one.leaves(period));
                let has_running_stay = is_running && self.row_of(running).period() == period;
                let after_moves = moved_out.map_or(StayNumber::FIRST, |one| StayNumber::of_return(one.at));
                let number = if has_running_stay { running.rule.stay() } else { after_moves };
                let rule = self.skip_cancelled(Numbered { rule: &row.rule.with_stay(number), ..row });
                rows.push((period, Ended::new(rule, row.part, Amount::ZERO)));
                rows.len() - 1
            });
            rows[position].1.add(stay);
        }
        rows.sort_by_key(|(period, _)| (period.ends, period.starts));
        rows.into_iter().map(|(_, row)| row).collect()
    }
}
