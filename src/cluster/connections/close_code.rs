//! The codes that tell a peer why this node closes a connection.

use quinn::VarInt;

pub(super) const LEFT: VarInt = VarInt::from_u32(0);
pub(super) const REDUNDANT: VarInt = VarInt::from_u32(1);
pub(super) const SELF: VarInt = VarInt::from_u32(2);
pub(super) const DUPLICATE: VarInt = VarInt::from_u32(3);
pub(super) const SUPERSEDED: VarInt = VarInt::from_u32(4);
pub(super) const REFUSED: VarInt = VarInt::from_u32(5);
pub(super) const UNANSWERED: VarInt = VarInt::from_u32(6);
