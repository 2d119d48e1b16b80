//! The messages between nodes, encoded with bincode under hard limits.
//!
//! A message is a version byte, a [`Header`] and any number of items ([`Item`]). The messages to one peer form a
//! *link*. They are numbered, and processed in order, each once. So an item may depend on earlier ones. For example, a
//! rule or a run is described once and then named by a number, and all items after a status belong to that status.
//!
//! Each item is preceded by its length. A node skips the items and the trailing fields that it doesn't know, so that it
//! can share limits with nodes of a later [`Revision`].
//!
//! For *run*, *cell*, *report* and other words, see the terms in `internals.rs`.

mod items;
mod keys;

use bincode::config::{Configuration, Limit};
use bincode::error::DecodeError as Bincode;
use bincode::{Decode, Encode};

pub use self::items::{CopyHead, Item, KeyItem, Piece, Refund};
pub(crate) use self::keys::in_items;
pub use self::keys::{
    CANCELLATIONS_MAX, Cancellation, Copied, CopiedPeriod, Loss, MOVES_KEPT, MOVES_MAX, MovedPeriod, Name,
};
use crate::cluster::membership::{Listing, MemberStatus};
pub use crate::cluster::protocol::{Outdated, Revision, VERSION};
use crate::crdt::lease_state::{BOOKINGS_MAX, HOLDER_BYTES_MAX, KEPT_MAX, LeaseState, Want};
pub use crate::crdt::reset::LastReset;
use crate::crdt::{ANCESTORS_MAX, Cell, Counted, Progress, RunIndex};
use crate::escrow::share::WHOLE;
use crate::model::algorithm::DEBT_MAX;
pub use crate::model::algorithm::usage::{Reading, Used};
use crate::model::amount::Amount;
use crate::model::limit::{CAPACITY_MAX, COST_MAX, KEY_BYTES_MAX, LEASE_TTL_MAX, NAME_BYTES_MAX};
pub use crate::model::limit::{WireRule, WireSource};

/// The longest message accepted, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 4 << 20;
/// No more items are added to a message once it reaches this length, in bytes, because a long message delays the
/// messages behind it.
pub const MESSAGE_BYTES: usize = 16 << 10;
/// The most rules that a link can name at a time.
pub const RULES_MAX: usize = 4096;
/// The most runs that a list of members may name, ended runs included. A link can name as many runs at a time.
pub const RUNS_MAX: usize = 4096;
/// The most members among the runs of a list. Each member receives the whole list.
pub const MEMBERS_MAX: usize = 1024;
/// The most limits whose capacities a status names.
pub const CAPACITIES_MAX: usize = 1024;
/// The most cells in one item.
pub const CELLS_MAX: usize = 1024;
/// The most bytes of a key's encoded settings.
const SETTINGS_BYTES_MAX: usize = 2048;
/// The upper bound for a number of tokens, and for the number of a run, round or report. It is far above any real
/// value, and far below an overflow.
pub(super) const COUNT_MAX: u64 = 1 << 62;

/// The head of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Header {
    /// The number of the message on this link, from 1. 0 for a message without items, which may get lost.
    pub number: u64,
    /// The number of the last message that the sender has processed.
    pub taken: u64,
    /// Whether the sender expects a response although the message has no items.
    pub is_probe: bool,
    /// The sender's monotonic clock, microseconds.
    pub at: u64,
    /// [`Self::at`] of the last message received, and how long ago that message arrived, in microseconds.
    pub echo: (u64, u64),
    /// The wall clock of the sender's machine, in microseconds since the epoch.
    pub wall: u64,
    /// Which reports the sender and the receiver have of each other.
    pub reports: Reports,
}

/// The part of a [`Header`] that confirms reports.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Reports {
    /// The sender's run.
    pub run: u64,
    /// All members have the reports of the sender's run up to this number.
    pub stable: u64,
    /// The receiver's run, and the number up to which the sender has that run's reports. `None` if the sender accepts
    /// no reports from the receiver.
    pub confirmed: Option<(u64, u64)>,
}

/// Why a message is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Empty, or longer than allowed.
    #[error("{0} bytes are not from 1 to {1}")]
    Length(usize, usize),
    /// Another version of the protocol.
    #[error("version {0} is not {VERSION}")]
    Version(u8),
    /// The sender is too old to share limits with this node. The caller must disconnect it, and report it as dead.
    #[error(transparent)]
    Outdated(#[from] Outdated),
    /// Not what bincode expects.
    #[error("malformed: {0}")]
    Malformed(String),
    /// Bytes are left over.
    #[error("{0} bytes left over")]
    Trailing(usize),
    /// A list is longer than allowed.
    #[error("{1} {0}, at most {2} are allowed")]
    TooMany(&'static str, usize, usize),
    /// A value that no correct node sends.
    #[error("{0} is out of range")]
    Value(&'static str),
}

const CONFIG: Configuration<bincode::config::LittleEndian, bincode::config::Varint, Limit<MESSAGE_BYTES_MAX>> =
    bincode::config::standard().with_limit::<MESSAGE_BYTES_MAX>();

/// Appends the bincode of `value`; encoding into memory can't fail for these types.
pub fn append(value: &impl Encode, out: &mut Vec<u8>) {
    bincode::encode_into_std_write(value, out, bincode::config::standard())
        .expect("encoding plain values into memory has no way to fail");
}

/// Appends an item's length, and then the item.
pub fn append_item(item: &Item, out: &mut Vec<u8>) {
    let start = out.len();
    out.push(0);
    append(item, out);
    let length = out.len() - start - 1;
    // bincode writes a number up to 250 as one byte, which fits the byte that was reserved above.
    if let Ok(length @ ..=250) = u8::try_from(length) {
        out[start] = length;
    } else {
        let mut bytes = Vec::new();
        append(&length, &mut bytes);
        out.splice(start..=start, bytes);
    }
}

/// Encodes a message. `items` has the encoded items, one after the other.
#[must_use]
pub fn encode(header: &Header, items: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(items.len() + 48);
    out.push(VERSION);
    append(header, &mut out);
    out.extend_from_slice(items);
    out
}

/// Decodes the header of a message, and returns an iterator over its items.
///
/// # Errors
/// [`DecodeError`].
pub fn decode(bytes: &[u8]) -> Result<(Header, Items<'_>), DecodeError> {
    if bytes.is_empty() || bytes.len() > MESSAGE_BYTES_MAX {
        return Err(DecodeError::Length(bytes.len(), MESSAGE_BYTES_MAX));
    }
    let version = bytes[0];
    if version != VERSION {
        return Err(DecodeError::Version(version));
    }
    let body = &bytes[1..];
    let (header, used) = read(body)?;
    Ok((header, Items(&body[used..])))
}

fn read<T: Decode<()>>(bytes: &[u8]) -> Result<(T, usize), DecodeError> {
    bincode::decode_from_slice(bytes, CONFIG).map_err(|e| DecodeError::Malformed(e.to_string()))
}

/// Iterates over the items of a message. Skips items of a kind that this node doesn't know.
#[derive(Clone, Debug)]
pub struct Items<'a>(&'a [u8]);

impl Items<'_> {
    /// The sender's revision, if the next item is its [`Item::Hello`].
    pub(crate) fn peek_hello(&self) -> Option<Revision> {
        // A `Hello` begins with its length, which fits into one byte, and then its variant index 0.
        let [..=250, 0, revision @ ..] = self.0 else { return None };
        read(revision).ok().map(|(revision, _)| revision)
    }

    /// Reads the next item. Returns `None` for an item of an unknown kind.
    fn read_item(&mut self) -> Result<Option<Item>, DecodeError> {
        let (length, used): (usize, usize) = read(self.0)?;
        let (bytes, rest) = self.0[used..].split_at_checked(length).ok_or(DecodeError::Value("an item's length"))?;
        self.0 = rest;
        match bincode::decode_from_slice(bytes, CONFIG) {
            Ok((item, _)) => validate(&item).map(|()| Some(item)),
            Err(Bincode::UnexpectedVariant { type_name: "Item" | "KeyItem", .. }) => Ok(None),
            Err(error) => Err(DecodeError::Malformed(error.to_string())),
        }
    }
}

impl Iterator for Items<'_> {
    type Item = Result<Item, DecodeError>;

    /// Ends after the first error.
    fn next(&mut self) -> Option<Self::Item> {
        while !self.0.is_empty() {
            match self.read_item() {
                Ok(Some(item)) => return Some(Ok(item)),
                Ok(None) => {}
                Err(error) => {
                    self.0 = &[];
                    return Some(Err(error));
                }
            }
        }
        None
    }
}

pub(super) const fn within(what: &'static str, is_valid: bool) -> Result<(), DecodeError> {
    if is_valid { Ok(()) } else { Err(DecodeError::Value(what)) }
}

pub(super) const fn at_most(what: &'static str, found: usize, most: usize) -> Result<(), DecodeError> {
    if found > most { Err(DecodeError::TooMany(what, found, most)) } else { Ok(()) }
}

/// Checks the limits that every item of a correct node respects.
fn validate(item: &Item) -> Result<(), DecodeError> {
    match item {
        Item::Rule(number, _) => within("a rule's number", usize::from(*number) < RULES_MAX),
        Item::Run(run, id) => within("a run", is_run(*run) && id.number <= COUNT_MAX),
        Item::Status(listing, status) => validate_status(listing.as_ref(), status),
        Item::Key { about, .. } => validate_for_key(about),
        Item::Reported { run, until, .. } => within("a report", is_run(*run) && *until <= COUNT_MAX),
        Item::BeginCopy(head) => {
            at_most("ancestors", head.lineage.ancestors.len(), ANCESTORS_MAX)?;
            validate_digest(&head.digest)
        }
        Item::Hearing(hearing) => at_most("members", hearing.unheard.len(), MEMBERS_MAX),
        Item::Source(source) => validate_source(source),
        Item::Loss(Loss { limit, .. }) => within("a limit's name", limit.len() <= NAME_BYTES_MAX),
        Item::Hello(_) | Item::AskCopy(_) | Item::EndCopy | Item::ClockCorrection(_) => Ok(()),
        Item::CountedUntil(_) | Item::MovedUntil(_) | Item::Stay(_) | Item::LeasesSent | Item::Included(_) => Ok(()),
        Item::OnPartition(_) | Item::DryRun | Item::Bypass(_) | Item::Lapsing(_) | Item::Unused => Ok(()),
    }
}

pub(super) fn validate_source(source: &WireSource) -> Result<(), DecodeError> {
    let mut plans = source.asked_plan.iter().chain(&source.plan);
    within("a plan's name", plans.all(|plan| plan.len() <= NAME_BYTES_MAX))?;
    at_most("bytes of settings", source.settings.as_ref().map_or(0, |settings| settings.len()), SETTINGS_BYTES_MAX)
}

pub(super) fn validate_cancellations(all: &[Cancellation]) -> Result<(), DecodeError> {
    at_most("cancellations", all.len(), CANCELLATIONS_MAX)?;
    within("a cancellation", all.iter().all(|one| one.stays.start <= one.stays.end))
}

fn validate_name(name: &Name) -> Result<(), DecodeError> {
    at_most("moved periods", name.moves.len(), MOVES_MAX)?;
    within("a key's text", (1..=KEY_BYTES_MAX).contains(&name.text.len()))
}

fn validate_status(listing: Option<&Listing>, status: &MemberStatus) -> Result<(), DecodeError> {
    if let Some(Listing { nodes, round }) = listing {
        at_most("runs", nodes.len(), RUNS_MAX)?;
        at_most("members", nodes.iter().filter(|node| node.run.is_member()).count(), MEMBERS_MAX)?;
        within("a run", *round <= COUNT_MAX && nodes.iter().all(|node| node.run.number <= COUNT_MAX))?;
    }
    within("a run", status.run <= COUNT_MAX)?;
    at_most("ancestors", status.ancestors.len(), ANCESTORS_MAX)?;
    at_most("capacities", status.capacities.len(), CAPACITIES_MAX)?;
    validate_digest(&status.ended)
}

pub(super) fn validate_digest(digest: &[Progress]) -> Result<(), DecodeError> {
    within("a digest", digest.iter().all(|of| of.run.number.max(of.complete).max(of.highest) <= COUNT_MAX))
}

fn validate_for_key(about: &KeyItem) -> Result<(), DecodeError> {
    let is_amount = |amount: Amount| (Amount::ZERO..=Amount::tokens(CAPACITY_MAX)).contains(&amount);
    let is_left = |left: Amount| left == Amount::AMPLE || (-DEBT_MAX..=Amount::tokens(CAPACITY_MAX)).contains(&left);
    let is_want = |want: &Want| want.cost <= COST_MAX && want.need >= Amount::ZERO;

    match about {
        KeyItem::Ask { demand, share, need } => {
            let is_rate = demand.is_finite() && *demand >= 0.0;
            within("a request for tokens", is_rate && *share <= WHOLE && *need >= Amount::ZERO)
        }
        KeyItem::Piece(piece) => {
            within("a piece", piece.share <= WHOLE && is_amount(piece.amount) && piece.left.is_none_or(is_left))
        }
        KeyItem::Nothing { left } => within("what a peer holds", is_left(*left)),
        KeyItem::CellUpdate(count) => within("a count", is_cell(&count.cell) && count.increase.is_none_or(is_counted)),
        KeyItem::Refund(Refund { unplaced, uncounted, hops }) => {
            within("a refund", is_amount(*unplaced) && *uncounted <= COST_MAX && usize::from(*hops) <= 2 * MEMBERS_MAX)
        }
        KeyItem::Copy(copied) => {
            at_most("cells", copied.cells.len(), CELLS_MAX)?;
            within("a count", copied.level.part <= COUNT_MAX && copied.cells.iter().all(is_cell))
        }
        KeyItem::Name(name) => validate_name(name),
        KeyItem::Ended(period) => {
            at_most("cells", period.cells.len(), CELLS_MAX)?;
            within("a count", period.part <= COUNT_MAX && period.cells.iter().all(is_cell))
        }
        KeyItem::Excess { part, tokens } => within("a count", *part.max(tokens) <= COUNT_MAX),
        KeyItem::Move { part, .. } => within("a period", *part <= COUNT_MAX),
        KeyItem::Cancel(all) => validate_cancellations(all),
        KeyItem::Lease(record, kept) => validate_lease(record, *kept),
        KeyItem::Want(want) => within("a request for tokens", is_want(want)),
        KeyItem::WantAbove(want, reserved) => {
            within("a request for tokens", is_want(want) && *reserved <= CAPACITY_MAX)
        }
    }
}

pub(super) fn validate_lease(record: &LeaseState, kept: u64) -> Result<(), DecodeError> {
    let LeaseState { key, holder, run, cost, ttl, end, bookings, .. } = record;
    at_most("bookings", bookings.len(), BOOKINGS_MAX)?;
    let is_sorted = bookings.of_runs.is_sorted_by(|one, next| one.run < next.run);
    within("a booking", is_sorted && bookings.stored().all(|booking| is_counted(booking.counted)))?;
    within("a lease's cost", end.and_then(|end| end.cost).unwrap_or(0).max(*cost) <= COST_MAX)?;
    within("a lease's life", *ttl <= LEASE_TTL_MAX.0 && kept <= KEPT_MAX.0.saturating_mul(2))?;
    let is_short = holder.as_ref().is_none_or(|holder| holder.len() <= HOLDER_BYTES_MAX);
    within("a lease's text", is_short && key.len().max(run.node.len()) <= KEY_BYTES_MAX)
}

const fn is_run(run: RunIndex) -> bool {
    (run.0 as usize) < RUNS_MAX
}

fn is_counted(counted: Counted) -> bool {
    counted.granted.max(counted.refunded) <= COUNT_MAX
}

pub(super) fn is_cell(cell: &Cell) -> bool {
    is_run(cell.run) && is_counted(cell.counted) && cell.report <= COUNT_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_holds_no_more_than_a_capacity() {
        let is_valid = |left| validate_for_key(&KeyItem::Nothing { left }).is_ok();
        let (most, step) = (Amount::tokens(CAPACITY_MAX), Amount::from_millionths(1));
        assert_eq!([most, -DEBT_MAX, Amount::AMPLE].map(is_valid), [true; 3]);
        assert_eq!([most + step, -DEBT_MAX - step].map(is_valid), [false; 2]);
    }

    #[test]
    fn unknown_items_and_trailing_fields_are_skipped() {
        let long = Item::Run(RunIndex(1), crate::crdt::RunId { node: "n".repeat(300).into(), number: 1 });
        let mut items = Vec::new();
        append_item(&long, &mut items);
        // an unknown kind, an unknown kind of item about a key, and `Hello(7)` with a further field
        items.extend([3, 200, 1, 2]);
        items.extend([&[20, 4][..], &[0; 17], &[200, 1]].concat());
        items.extend([3, 0, 7, 9]);
        let bytes = encode(&Header::default(), &items);
        let read: Result<Vec<_>, _> = decode(&bytes).expect("a header").1.collect();
        assert_eq!(read, Ok(vec![long, Item::Hello(Revision(7))]));
    }

    #[test]
    fn the_items_after_the_unused_one_keep_their_numbers() {
        let mut bytes = Vec::new();
        append_item(&Item::LeasesSent, &mut bytes);
        assert_eq!(bytes, [1, 16]);
    }

    /// A peer finds the revision at this place in a hello, and rejects the node if it is too low.
    #[test]
    fn a_hello_has_a_revision_that_peers_accept() {
        let mut bytes = Vec::new();
        append_item(&Item::Hello(Revision::CURRENT), &mut bytes);
        assert!(matches!(bytes[..], [2, 0, revision] if revision >= 35), "{bytes:?}");
    }
}
