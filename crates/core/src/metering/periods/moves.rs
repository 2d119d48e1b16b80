//! Decides whether tokens move or rest when an administrator changes the key's calendar, and finds their row.
//!
//! Tokens remain in the period in which their node has counted them. A [`Move`] says that they are listed in the row of
//! another period. Nodes tell each other their moves, and a row follows from the counts and the moves alone. So all nodes list
//! the same rows, in whichever order they have heard of counts and changes.
//!
//! A key can return to a period whose tokens have moved. It then begins another *stay* in that period, see [`Rule::stay`].
//! Only later moves concern that stay.
//!
//! A row has the plan of the last move into it. So a change of only the plan or the rate is a move from a period into itself.

use std::sync::Arc;

use super::{Numbered, Periods};
use crate::amount::Amount;
use crate::limit::{Period, Rule};
use crate::metering::Ended;
use crate::time::Now;
use crate::wire::{KeyItem, MOVES_KEPT, MOVES_MAX, MovedPeriod};

impl Rule {
    /// Whether usage under this rule rests instead of moving when the key gets the rule `other`. It does if this rule is
    /// metered, and `other` has shorter periods or is not metered. Under `other`, the usage would be dropped too early.
    pub(crate) fn outlasts(&self, other: &Self) -> bool {
        self.is_metered() && (!other.is_metered() || other.window() < self.window())
    }

    /// What a row shows of this rule, and for how long it is kept.
    pub(crate) fn row_terms(&self) -> (Option<&Arc<str>>, bool, u64, u8) {
        (self.plan(), self.rate().is_unlimited(), self.capacity() - self.extra(), self.history())
    }
}

/// The tokens in the row of one period go to the row of another.
#[derive(Clone, Debug)]
pub struct Move {
    /// Orders the moves of a key. This is the wall-clock time of the change, unless an earlier move has a later one.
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

    /// The move as an item about a key that has the rule of [`Self::target`].
    pub const fn item(&self) -> KeyItem {
        KeyItem::Move { at: self.at, from: self.from, part: self.part }
    }

    /// Whether the move changes only the plan of a row.
    pub fn is_in_place(&self) -> bool {
        self.from == self.into
    }

    /// Of two moves out of one period at the same time, the first in this order takes the tokens.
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

    /// Adds the moves that the count lacks. Returns whether there were any.
    pub fn add_moves(&mut self, running: Numbered<'_>, more: &[Move]) -> bool {
        let mut all = std::mem::take(&mut self.moves).into_vec();
        let mut has_news = false;
        for one in more {
            let Err(position) = all.binary_search_by(|known| known.order().cmp(&one.order())) else { continue };
            let is_alike = |known: &Move| one.is_in_place() && known.is_in_place() && known.into == one.into;
            if !all[position..].iter().any(is_alike) {
                let replaced = all.extract_if(.., |known| is_alike(known)).count();
                all.insert(
                    position - replaced,
                    Move { rule: one.rule.with_tag_of(running.rule), is_reported: false, ..one.clone() },
                );
                has_news = true;
            }
        }
        self.moves = all.into();
        if self.moves.len() > MOVES_KEPT {
            self.merge_stays(running);
            self.forget_older_moves();
        }
        has_news
    }

    /// Forgets the older half of the moves. The last move out of each period remains, so that the refund of an old lease
    /// still finds its row.
    fn forget_older_moves(&mut self) {
        let (older, newer) = self.moves.split_at(self.moves.len() - MOVES_KEPT / 2);
        let is_last_out = |one: &&Move| {
            !self.moves.iter().any(|later| later.at > one.at && later.from == one.from && !later.is_in_place())
        };
        let kept: Vec<&Move> = older.iter().filter(is_last_out).collect();
        self.moves = kept[kept.len().saturating_sub(MOVES_KEPT / 4)..].iter().copied().chain(newer).cloned().collect();
    }

    /// Moves the row `left` and the foreign ones into the `running` period, unless that is shorter or their time is over. The
    /// key has had the running rule since the wall-clock time `since`. Returns whether any row has moved.
    pub fn move_into(&mut self, running: Numbered<'_>, left: Option<Period>, since: u64, now: Now) -> bool {
        let (at, mut moves) = (self.next_time(since), Vec::new());
        for position in 0..self.ended.len() {
            let is_foreign = std::mem::take(&mut self.ended[position].is_foreign);
            let row = self.row_of(self.ended[position].numbered());
            let from = row.period();
            if (is_foreign || Some(from) == left) && from != running.period() && row.may_count_in(running, now) {
                moves.push(Move::new(at, from, running));
            }
        }
        self.add_moves(running, &moves)
    }

    /// Moves the rows for which `is_wrong` returns true into the `running` period, unless that is shorter. Their tokens were
    /// counted under a wrong clock. Returns whether any row has moved.
    pub fn move_rows(&mut self, running: Numbered<'_>, is_wrong: impl Fn(Period) -> bool, now: Now) -> bool {
        let last_stay = self.ended.iter().map(|ended| ended.rule().stay()).max().unwrap_or(0);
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

    /// Gives the row of the period `own` the plan and the rate of its rule, which has been the key's since the wall-clock time
    /// `since`. Without a move into it, the row has those of the rule `before`. Returns whether they have changed.
    pub fn set_terms(&mut self, running: Numbered<'_>, own: Numbered<'_>, before: Option<&Rule>, since: u64) -> bool {
        let known = self.rule_by_moves(own.period()).map(|last| &**last.rule).or(before);
        let is_new = known.is_none_or(|known| known.row_terms() != own.rule.row_terms());
        is_new && self.add_moves(running, &[Move::new(self.next_time(since), own.period(), own)])
    }

    /// A move that states the plan of a row, if a peer has counted in `stay` under another plan and no move decides between
    /// the two. One of the nodes has missed a change. `is_ended` is false if `stay` is the running one.
    pub fn move_for_dispute(&self, running: Numbered<'_>, stay: Numbered<'_>, is_ended: bool) -> Option<Move> {
        if !stay.rule.is_metered() {
            return None;
        }
        let own = if is_ended { self.find(stay)?.numbered() } else { running };
        let differs = own.rule.is_metered() && own.rule.row_terms() != stay.rule.row_terms();
        (differs && self.rule_by_moves(own.period()).is_none()).then(|| Move::new(0, own.period(), own))
    }

    /// The time for a move or a stay that follows all known moves.
    pub fn next_time(&self, since: u64) -> u64 {
        self.moves.last().map_or(since, |last| since.max(last.at.saturating_add(1)))
    }

    /// The last of the moves that take the tokens along which have been in `period` since the time `since`.
    fn last_move(&self, mut period: Period, mut since: u64) -> Option<&Move> {
        let mut last = None;
        for one in &self.moves {
            if one.at > since && one.from == period && !one.is_in_place() {
                (period, since, last) = (one.into, one.at, Some(one));
            }
        }
        last
    }

    /// The period whose row has the tokens of that `stay`.
    pub fn row_of<'a>(&'a self, stay: Numbered<'a>) -> Numbered<'a> {
        if self.moves.is_empty() {
            return stay;
        }
        self.last_move(stay.period(), stay.rule.stay()).map_or(stay, Move::target)
    }

    /// Whether the tokens of the `running` stay are in the row of another period. That is so if a peer has heard of a change
    /// before this node.
    pub fn is_moved_away(&self, running: Numbered<'_>) -> bool {
        !self.moves.is_empty() && running.rule.is_metered() && self.row_of(running).period() != running.period()
    }

    /// The period whose row has what the key was given in `period` at the wall-clock time `wall`.
    pub fn row_at(&self, running: Numbered<'_>, period: Period, wall: u64) -> Period {
        self.last_move(period, self.stay_at(running, period, wall)).map_or(period, |last| last.into)
    }

    /// The last stay in `period` that has begun by the wall-clock time `wall`.
    pub fn stay_at(&self, running: Numbered<'_>, period: Period, wall: u64) -> u64 {
        let stays = self.ended.iter().map(Ended::numbered).chain([running]);
        let begun = stays.filter(|stay| (1..=wall).contains(&stay.rule.stay()) && stay.period() == period);
        begun.map(|stay| stay.rule.stay()).max().unwrap_or(0)
    }

    /// The period whose row now has the tokens that `one` has moved.
    fn destination(&self, one: &Move) -> Period {
        self.last_move(one.into, one.at).unwrap_or(one).into
    }

    /// The other periods whose last tokens have moved to a row other than the `running` one.
    pub fn moved_elsewhere(&self, running: Numbered<'_>) -> impl Iterator<Item = Period> {
        let own = running.rule.is_metered().then(|| running.period());
        let left = self.moves.iter().filter(|one| !one.is_in_place()).map(|one| one.from);
        left.filter(move |from| {
            let last = self.moves.iter().rfind(|one| one.from == *from && !one.is_in_place());
            Some(*from) != own && last.is_some_and(|last| Some(self.destination(last)) != own)
        })
    }

    /// The wall-clock time since which the tokens in the row of `period` have been counted. That is the start of the period,
    /// unless tokens have moved into it.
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

    /// Merges the stays of each row into one. Their tokens then miss an earlier move that this node has yet to hear of.
    pub fn merge_stays(&mut self, running: Numbered<'_>) {
        self.ended = self.merged(running, None).into();
    }

    /// One stay for each row, in the order of their ends. `own` is the running stay, if that is to be included.
    pub fn merged(&self, running: Numbered<'_>, own: Option<&Ended>) -> Vec<Ended> {
        let mut rows: Vec<(Period, Ended)> = Vec::new();
        for stay in self.ended.iter().chain(own) {
            let period = self.row_of(stay.numbered()).period();
            let position = rows.iter().position(|(known, _)| *known == period).unwrap_or_else(|| {
                let is_running = running.rule.is_metered() && running.period() == period;
                // nodes may differ on the plan of a stay without tokens
                let last_used = || self.ended.iter().rfind(|one| one.is_used() && one.period() == period);
                let by_stays = || last_used().unwrap_or(stay).numbered();
                let row = if is_running { running } else { self.rule_by_moves(period).unwrap_or_else(by_stays) };
                let moved_out = self.moves.iter().rfind(|one| one.from == period && !one.is_in_place());
                let number = match is_running && self.row_of(running).period() == period {
                    true => running.rule.stay(),
                    false => moved_out.map_or(0, |one| one.at),
                };
                rows.push((period, Ended::new(row.rule.with_stay(number), row.part, Amount::ZERO)));
                rows.len() - 1
            });
            rows[position].1.add(stay);
        }
        rows.sort_by_key(|(period, _)| (period.ends, period.starts));
        rows.into_iter().map(|(_, row)| row).collect()
    }

    /// The moves as version 0.3.0 keeps them, which merges the stays of each row.
    pub fn moved_periods(&self, running: Numbered<'_>) -> Vec<MovedPeriod> {
        let mut all: Vec<MovedPeriod> = Vec::new();
        for from in self.moves.iter().map(|one| one.from) {
            let into = self.row_at(running, from, u64::MAX);
            if into != from && all.iter().all(|known| known.from != from) {
                all.push(MovedPeriod { from, into });
            }
        }
        all.split_off(all.len().saturating_sub(MOVES_MAX))
    }

    /// Takes over the moves of version 0.3.0, so that late counts and leases follow them. They have no times.
    pub fn add_moved_periods(&mut self, running: Numbered<'_>, all: &[MovedPeriod]) {
        let known = self.ended.iter().map(Ended::numbered).chain(running.rule.has_periods().then_some(running));
        let find = |period| known.clone().find(|known| known.period() == period);
        let convert = |one: &MovedPeriod| {
            find(one.into).filter(|_| find(one.from).is_none()).map(|into| Move::new(1, one.from, into))
        };
        let moves: Vec<Move> = all.iter().filter_map(convert).collect();
        self.add_moves(running, &moves);
    }
}
