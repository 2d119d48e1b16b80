//! The messages between nodes, encoded with bincode under hard limits.
//!
//! A message is a version byte, a [`Header`] and any number of items ([`Item`]). The messages of a link are numbered
//! and processed in order, each once. So an item may depend on earlier ones: a rule is described once and then named by
//! a number, and all items after a [`Item::List`] belong to that list.
//!
//! Incompatible versions have another [`VERSION`] and another ALPN. Such nodes refuse the connection before any message
//! is sent.

pub mod saved;

use bincode::config::{Configuration, Limit};
use bincode::{Decode, Encode};

pub use crate::algorithm::usage::Used;

/// The version that this node speaks.
pub const VERSION: u8 = 2;
/// The longest message accepted, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// A message is closed when it reaches this length, in bytes, because a long one delays those behind it.
pub const MESSAGE_BYTES: usize = 16 << 10;
/// Rules that a link can name at a time.
pub const RULES_MAX: usize = 4096;
/// The most runs that a list may name, ended ones included.
pub const RUNS_MAX: usize = 4096;
/// The most members among them. Each member receives the whole list.
pub const MEMBERS_MAX: usize = 1024;
/// The largest run number, so that there is always a next one.
const RUN_MAX: u64 = 1 << 62;
/// The largest count accepted: far above any real sum, and far below an overflow.
const COUNT_MAX: u64 = 1 << 62;

/// The head of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Encode, Decode)]
pub struct Header {
    /// The sender's run.
    pub run: u64,
    /// The receiver's run that the message is for.
    pub to: u64,
    /// The number of the message on this link, from 1. 0 for a message without items, which may get lost.
    pub number: u64,
    /// The number of the last message that the sender has processed.
    pub taken: u64,
    /// The sender's monotonic clock, microseconds.
    pub at: u64,
    /// [`Self::at`] of the last message received, and how long ago that arrived, in microseconds.
    pub echo: (u64, u64),
    /// The sender's wall clock, in microseconds since the epoch. Only used to show the clock offset.
    pub wall: u64,
}

/// A rule, as described to nodes that may not have configured it.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub struct Describe {
    /// The limit's name.
    pub limit: String,
    /// Whether the rule came with a request.
    pub inline: bool,
    /// 0 token bucket, 1 leaky bucket, 2 fixed window, 3 sliding window.
    pub algorithm: u8,
    /// Tokens a period.
    pub tokens: u64,
    /// Nanoseconds a period.
    pub period: u64,
    /// Capacity in tokens.
    pub capacity: u64,
    /// 0 strict, 1 bounded, 2 gossip.
    pub accuracy: u8,
    /// The `max_overshoot` of `bounded`, in millionths.
    pub overshoot_ppm: u32,
}

/// An item of a message.
#[derive(Clone, Debug, PartialEq, Encode, Decode)]
pub enum Item {
    /// Assigns a number to a rule.
    Rule(u16, Describe),
    /// The sender's list of members: name, run, whether that has ended, and seconds since.
    List(Vec<(String, u64, bool, u64)>),
    /// Ends the items that hand over tokens under the last list.
    Said {
        /// Whether the sender had a share before that list.
        has_share: bool,
        /// What the sender gives the receiver of each key without an entry, for each kind of limit, in the unit of
        /// shares.
        untouched: Vec<u32>,
    },
    /// Concerns one key.
    Key {
        /// Hash of limit and key.
        key: [u8; 16],
        /// The number of its rule.
        rule: u16,
        /// The content.
        about: KeyItem,
    },
    /// How much the sender can still take of each key without an entry under the last list, for each kind of limit, in
    /// the unit of shares.
    Room(Vec<u32>),
}

/// An item about one key. Amounts are in millionths of a token.
#[derive(Clone, Copy, Debug, PartialEq, Encode, Decode)]
pub enum KeyItem {
    /// The sender asks for tokens.
    Ask {
        /// The demand at the sender, in tokens per second.
        demand: f32,
        /// Its share.
        share: u32,
        /// What it needs immediately.
        need: i64,
    },
    /// Transfers a share with its tokens to the receiver.
    Piece {
        /// The share.
        share: u32,
        /// Its tokens.
        amount: i64,
        /// The part of the window that the tokens belong to.
        stamp: u64,
        /// When the key was reset last, as far as the sender knows.
        reset: u64,
        /// The tokens that the sender still holds. `None` if the receiver did not ask for the piece.
        left: Option<i64>,
    },
    /// The sender has nothing to give.
    Nothing {
        /// The tokens that it holds nevertheless. `i64::MAX` if it can't tell, because the members are changing.
        left: i64,
    },
    /// Tokens for the growth of the receiver's share under the last list, minus those for a key without an entry.
    /// Negative if there are fewer.
    Gift(i64),
    /// The sender's counters.
    Count(Counted),
    /// The key was reset at this time, in milliseconds since the epoch. A later reset always has a greater number.
    Reset(u64),
    /// Tokens that did not fit the sender's slice.
    Refund {
        /// How many.
        amount: i64,
        /// Whether they come from a refund that has not been counted yet.
        is_new: bool,
        /// How many more nodes may pass them on.
        hops: u16,
    },
    /// The usage of the whole limit from a snapshot, for nodes that start together.
    Saved(Used),
}

/// A node's counters for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Counted {
    /// Cumulative tokens granted.
    pub granted: u64,
    /// Cumulative tokens refunded.
    pub refunded: u64,
    /// The part of both that is new to a receiver without counters of the sender. `None` for a node that joins, which
    /// uses `missing` instead.
    pub fresh: Option<(u64, u64)>,
    /// What is missing of the whole limit, as far as the sender knows.
    pub missing: i64,
    /// The part of the window that `missing` refers to.
    pub stamp: u64,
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
    let Some((version, body)) = bytes.split_first().filter(|_| bytes.len() <= MESSAGE_BYTES_MAX) else {
        return Err(DecodeError::Length(bytes.len(), MESSAGE_BYTES_MAX));
    };
    if *version != VERSION {
        return Err(DecodeError::Version(*version));
    }
    let (header, used) = read(body)?;
    Ok((header, Items(&body[used..])))
}

fn read<T: Decode<()>>(bytes: &[u8]) -> Result<(T, usize), DecodeError> {
    bincode::decode_from_slice(bytes, CONFIG).map_err(|e| DecodeError::Malformed(e.to_string()))
}

/// Iterates over the items of a message.
#[derive(Clone, Debug)]
pub struct Items<'a>(&'a [u8]);

impl Iterator for Items<'_> {
    type Item = Result<Item, DecodeError>;

    /// Ends after the first error.
    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let item = read(self.0).and_then(|(item, used)| {
            self.0 = &self.0[used..];
            validate(&item).map(|()| item)
        });
        if item.is_err() {
            self.0 = &[];
        }
        Some(item)
    }
}

/// Checks the limits that every item of a correct node respects.
fn validate(item: &Item) -> Result<(), DecodeError> {
    use crate::share::WHOLE;
    const AMOUNT_MAX: i64 = crate::limit::CAPACITY_MAX.cast_signed() * crate::algorithm::TOKEN;
    let within = |what, fine: bool| if fine { Ok(()) } else { Err(DecodeError::Value(what)) };
    let amount = |amount: i64| (0..=AMOUNT_MAX).contains(&amount);
    match item {
        Item::Rule(number, _) => within("a rule's number", usize::from(*number) < RULES_MAX),
        Item::List(runs) => {
            at_most("runs", runs.len(), RUNS_MAX)?;
            at_most("members", runs.iter().filter(|(_, _, ended, _)| !ended).count(), MEMBERS_MAX)?;
            within("a run", runs.iter().all(|(_, number, ..)| *number <= RUN_MAX))
        }
        Item::Said { untouched, .. } | Item::Room(untouched) => within(
            "a share",
            untouched.len() <= crate::untouched::KINDS_MAX && untouched.iter().all(|share| *share <= WHOLE),
        ),
        Item::Key { about, .. } => match about {
            KeyItem::Ask { demand, share, need } => {
                within("a request for tokens", demand.is_finite() && *demand >= 0.0 && *share <= WHOLE && amount(*need))
            }
            KeyItem::Piece { share, amount: tokens, .. } => within("a piece", *share <= WHOLE && amount(*tokens)),
            KeyItem::Gift(tokens) => within("a gift", tokens.unsigned_abs() <= AMOUNT_MAX.unsigned_abs()),
            KeyItem::Refund { amount: tokens, hops, .. } => {
                within("a refund", amount(*tokens) && usize::from(*hops) <= 2 * MEMBERS_MAX)
            }
            KeyItem::Count(counted) => within("a count", counted.granted.max(counted.refunded) <= COUNT_MAX),
            KeyItem::Saved(used) => validate_used(*used),
            KeyItem::Nothing { .. } | KeyItem::Reset(_) => Ok(()),
        },
    }
}

const fn at_most(what: &'static str, found: usize, most: usize) -> Result<(), DecodeError> {
    if found > most { Err(DecodeError::TooMany(what, found, most)) } else { Ok(()) }
}

fn validate_used(used: Used) -> Result<(), DecodeError> {
    match used {
        Used::Window(_, used, previous) if used.max(previous) > COUNT_MAX => Err(DecodeError::Value("used")),
        Used::Bucket(_) | Used::Window(..) => Ok(()),
    }
}
