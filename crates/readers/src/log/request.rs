//! One request of a log, and its client.

use std::borrow::Cow;
use std::net::IpAddr;

use spillgate_core::time::Nanos;
use spillgate_gateways::{Sender, key_of_address, parse_address, parse_status};
use spillgate_recording::Action;

use super::fields::{Field, Values, last_entry};
use crate::sheet::cells;

const NO_CLIENT: &str = "it has no key and no client address; name a field with --key or --address, or count all \
    requests as one key with --key text:all";

/// One request of a log.
pub struct Request<'r> {
    /// The time since the Unix epoch, or since the start of the log.
    pub time: Nanos,
    pub cost: Option<u64>,
    /// A check, unless the log is a recording that `spillgate tune` has saved.
    pub action: Action,
    /// Whether the line may as well be a server's other message.
    pub may_be_message: bool,
    pub(super) client: Client<'r>,
    pub(super) values: &'r Values,
}

/// The client of a request, as the server that wrote the log has seen it.
#[derive(Clone, Copy)]
pub(super) struct Client<'r> {
    pub field: Field,
    /// An address or a host name.
    text: Option<&'r str>,
    address: Option<IpAddr>,
}

impl<'r> Client<'r> {
    /// A word like `unix:` counts only if the line has no address.
    pub fn of(values: &'r Values) -> Self {
        let with_address = |field| {
            let last = last_entry(values.get(field)?);
            Some(Self { field, text: Some(last), address: Some(parse_address(last)?) })
        };
        let name = || match values.get(Field::Address) {
            Some(text) => Self { field: Field::Address, text: Some(text), address: None },
            None => Self { field: Field::ForwardedFor, text: last_hop(values), address: None },
        };
        with_address(Field::Address).or_else(|| with_address(Field::ForwardedFor)).unwrap_or_else(name)
    }
}

/// The last entry of `X-Forwarded-For`.
pub(super) fn last_hop(values: &Values) -> Option<&str> {
    values.get(Field::ForwardedFor).map(last_entry).filter(|hop| !hop.is_empty())
}

impl<'r> Request<'r> {
    pub fn get(&self, field: Field) -> Option<&'r str> {
        self.values.get(field)
    }

    /// The log's own key, or else the key of the client's address.
    pub fn key(&self) -> Result<Cow<'r, str>, String> {
        if let Some(key) = self.get(Field::Key) {
            return Ok(key.into());
        }
        if let Some(client) = self.client() {
            let is_own_key = client.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
            return Ok(if is_own_key {
                client.into()
            } else {
                key_of_address(client).map_or(client.into(), Cow::Owned)
            });
        }
        match self.values.literal(Field::Key) {
            "" => Err(NO_CLIENT.to_owned()),
            placeholder => Ok(placeholder.into()),
        }
    }

    /// The client's address or host name, as the server that wrote the log has seen it.
    pub const fn client(&self) -> Option<&'r str> {
        self.client.text
    }

    /// [`Self::client`], if that is an address.
    pub const fn address(&self) -> Option<IpAddr> {
        self.client.address
    }

    /// The address in each entry of `X-Forwarded-For`, the last first.
    pub fn hops(&self) -> impl Iterator<Item = Option<IpAddr>> + use<'r> {
        self.get(Field::ForwardedFor).into_iter().flat_map(|chain| chain.rsplit(',')).map(parse_address)
    }

    /// What may show that [`Self::client`] is a proxy. `None` if it is no address.
    pub fn sender(&self) -> Option<Sender<'r>> {
        let address = self.address()?;
        let is_in_chain = self.hops().flatten().any(|hop| hop == address);
        let forwards_for =
            self.hops().flatten().skip_while(|hop| is_in_chain && *hop != address).find(|hop| *hop != address);
        Some(Sender { address, forwards_for, user_agent: self.get(Field::UserAgent).unwrap_or_default().as_bytes() })
    }

    /// The status of the response, also from a text like `404 Not Found` or a spreadsheet's `404.0`.
    pub fn status(&self) -> Option<u16> {
        parse_status(self.get(Field::Status)?.trim().split([' ', '.', ',']).next()?)
    }

    /// The name of the limit, if the log is a saved recording.
    pub fn recorded_limit(&self) -> Option<&'r str> {
        self.get(Field::Action).and(self.get(Field::RecordedLimit))
    }

    /// One of how many keys the log has.
    pub fn sample(&self) -> u64 {
        self.number(Field::Sample).unwrap_or(1)
    }

    /// See [`spillgate_recording::Request::stranded`].
    pub fn stranded(&self) -> u32 {
        self.number(Field::Stranded).map_or(0, |tokens| tokens.try_into().unwrap_or(u32::MAX))
    }

    fn number(&self, field: Field) -> Option<u64> {
        cells::count(self.get(field)?, self.values.decimal_mark)
    }

    /// Whether a CDN has responded without asking the origin.
    pub fn is_cache_hit(&self) -> bool {
        let Some(result) = self.get(Field::CacheResult) else { return false };
        ["Hit", "OriginShieldHit", "Redirect", "FunctionGeneratedResponse", "updating"]
            .iter()
            .any(|hit| hit.eq_ignore_ascii_case(result))
    }
}
