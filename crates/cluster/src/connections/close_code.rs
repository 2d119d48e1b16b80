//! The codes that tell a peer why this node closes a connection.

use quinn::VarInt;

pub(crate) const LEFT: VarInt = VarInt::from_u32(0);
pub(crate) const REDUNDANT: VarInt = VarInt::from_u32(1);
pub(crate) const SELF: VarInt = VarInt::from_u32(2);
pub(crate) const DUPLICATE: VarInt = VarInt::from_u32(3);
pub(crate) const SUPERSEDED: VarInt = VarInt::from_u32(4);
pub(crate) const REFUSED: VarInt = VarInt::from_u32(5);
pub(crate) const UNANSWERED: VarInt = VarInt::from_u32(6);
