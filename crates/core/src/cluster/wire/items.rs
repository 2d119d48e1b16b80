//! The items of a message.

use bincode::{Decode, Encode};

use super::{Cancellation, Copied, CopiedPeriod, Loss, Name, Revision};
use crate::cluster::membership::{Hearing, Listing, MemberStatus};
use crate::crdt::lease_state::{LeaseState, Want};
use crate::crdt::{CellUpdate, Lineage, Progress, RunId, RunIndex};
use crate::escrow::share::Share;
use crate::model::amount::Amount;
use crate::model::limit::{OnPartition, Period, StayNumber, WireRule, WireSource};

/// An item of a message.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Item {
    /// The first item on a link: the sender's revision of the protocol.
    Hello(Revision),
    /// Assigns a number to a rule.
    Rule(u16, WireRule),
    /// Assigns a number to a run.
    Run(RunIndex, RunId),
    /// The sender's list of members, unless the list is unchanged, and the sender's status under the list.
    Status(Option<Listing>, Box<MemberStatus>),
    /// An item about one key.
    Key {
        /// Hash of limit and key. If the key has several counts, the rule tells which one is meant.
        key: [u8; 16],
        /// The number of the key's rule.
        rule: u16,
        /// The content.
        about: KeyItem,
    },
    /// The sender has sent all cells that a run has changed in a range of reports.
    Reported {
        /// The run.
        run: RunIndex,
        /// The last report before the range.
        after: u64,
        /// The last report in the range.
        until: u64,
    },
    /// The sender has no table, and asks for a copy. The number tells the sender's attempts apart.
    AskCopy(u32),
    /// Begins a copy of the table.
    BeginCopy(Box<CopyHead>),
    /// Ends the copy.
    EndCopy,
    /// The members that the sender does not hear. The item replaces the previous `Hearing`. Until the first one, the
    /// sender hears all members.
    Hearing(Hearing),
    /// How many milliseconds the sender adds to its wall clock to get the cluster's time. The correction is 0 until the
    /// first `ClockCorrection`.
    ClockCorrection(i64),
    /// The second half of the description of the rule in the next [`Item::Rule`].
    Source(WireSource),
    /// The sender has sent all its counts of the periods that have ended by this wall-clock time.
    CountedUntil(u64),
    /// No node sends this item. It keeps its place, because bincode numbers the variants in their order.
    Unused,
    /// The stay of the rule in the next [`Item::Rule`]. The item is left out for the first stay.
    Stay(StayNumber),
    /// The sender has received `CountedUntil` with this time from all members, and so knows all their moves.
    ///
    /// It has also sent all its counts that those moves assign to a period which has ended by this time.
    MovedUntil(u64),
    /// The sender has sent all leases that it had when the two nodes began to share counts.
    LeasesSent,
    /// The `on_partition` of the rule in the next [`Item::Rule`]. The item is left out unless a request has named one.
    OnPartition(OnPartition),
    /// Metered usage that a full table has evicted, at the sender or at one of its peers.
    Loss(Loss),
    /// The rule in the next [`Item::Rule`] is a dry run. The item is left out unless the rule is metered.
    DryRun,
    /// Whether the sender decides requests by itself that its central store should decide. It does not until the first
    /// `Bypass`.
    Bypass(bool),
    /// The tokens that the next [`KeyItem::CellUpdate`] leaves out of what is missing, because they will lapse. The item
    /// is sent only to a peer that catches up.
    Lapsing(Amount),
    /// The included tokens of the rule in the next [`Item::Rule`]. The item is left out unless the rule names them.
    Included(u64),
}

/// What a copy of the table contains besides its keys.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CopyHead {
    /// The number in [`Item::AskCopy`].
    pub attempt: u32,
    /// The key with which the cluster hashes keys.
    pub hash_key: [u8; 16],
    /// Where the counts come from.
    pub lineage: Lineage,
    /// The reports that the copy includes.
    pub digest: Vec<Progress>,
}

/// An item about one key. Pieces and refunded tokens belong to the division in the sender's last status.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum KeyItem {
    /// The sender asks for tokens.
    Ask {
        /// The demand at the sender, in tokens per second.
        demand: f32,
        /// The sender's share.
        share: Share,
        /// The tokens that the sender needs immediately.
        need: Amount,
    },
    /// Transfers a share with its tokens to the receiver.
    Piece(Piece),
    /// The sender has nothing to give.
    Nothing {
        /// The tokens that the sender holds but does not give. [`Amount::AMPLE`] if the sender is in another division.
        left: Amount,
    },
    /// A cell of the key's counter.
    CellUpdate(CellUpdate),
    /// The part of a refund that the sender could not complete. It is passed from member to member.
    Refund(Refund),
    /// The key's counts, as a part of a copy of the table.
    Copy(Copied),
    /// A lease, and for how many more nanoseconds the sender remembers it. The receiver derives the lease's expiry from
    /// this time.
    Lease(Box<LeaseState>, u64),
    /// The oldest requests that wait at the sender. The item replaces the sender's previous `Want` or `WantAbove` for
    /// the key.
    Want(Want),
    /// The text of a metered key. The item's rule has the plan that the key's requests last named.
    Name(Box<Name>),
    /// An ended period of a metered key, as a part of a copy of the table. The item's rule is the period's.
    Ended(CopiedPeriod),
    /// Like `Want`, for requests of a lower priority. They must leave the given number of tokens to higher priorities.
    WantAbove(Want, u64),
    /// The usage of a period beyond what an [`Amount`] can encode. The item follows the period's `Copy` or `Ended`.
    Excess {
        /// The number of the period under the item's rule.
        part: u64,
        /// See [`Amount::excess`].
        tokens: u64,
    },
    /// A *move*: the tokens in one row of a metered key are from now on listed in the row of another period.
    Move {
        /// Orders the moves of a key.
        at: u64,
        /// The period of the row that the tokens leave.
        from: Period,
        /// The number of the period that gets the tokens, under the item's rule.
        part: u64,
    },
    /// All stays of a metered key that resets have cancelled. The item precedes those that carry the resets' marks.
    Cancel(Vec<Cancellation>),
}

/// A share with its tokens.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Piece {
    /// The fraction of the key's limit that passes from the sender's slice to the receiver's. `WHOLE` is all of it.
    pub share: Share,
    /// The tokens that move with the share.
    pub amount: Amount,
    /// The number of the window's part that the tokens belong to. The receiver must not use them before that part
    /// begins. 0 for a bucket.
    pub stamp: u64,
    /// The mark of the key's last reset. 0 if there has been no reset recently.
    pub reset: u64,
    /// The tokens that the sender still holds. `None` if the receiver did not ask for the piece.
    pub left: Option<Amount>,
}

/// The part of a refund that no node has completed yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Refund {
    /// Tokens that are counted as refunded, but have not fitted into any slice yet.
    pub unplaced: Amount,
    /// Tokens that no node has refunded yet, because none knew them as used. Their grants may not have been reported.
    pub uncounted: u64,
    /// How many more nodes may pass the refund on.
    pub hops: u16,
}
