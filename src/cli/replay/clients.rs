//! Warns if the clients that a replay has found in a log may not be the real ones.

use spillgate_gateways::{Sender, Senders, is_private};
use spillgate_readers::log::{Field, Reader};
use spillgate_sim::report::words::{grouped, part_of};

/// The clients of a rule, or of the limits that no rule names.
#[derive(Default)]
pub(super) struct Clients {
    senders: Senders,
    without_address: u64,
}

impl Clients {
    /// Counts a request that names its client. `None` stands for a name that is no address.
    pub fn add(&mut self, sender: Option<Sender<'_>>) {
        match sender {
            Some(sender) => _ = self.senders.add(sender),
            None => self.without_address += 1,
        }
    }

    pub fn notes(&self, reader: &Reader<'_>) -> impl Iterator<Item = String> + use<> {
        let names = (self.without_address > 0).then(|| {
            format!(
                "The client is no IP address in {} of the requests, so it counts as a name, and is on no list. \
                 --address names another field.",
                grouped(self.without_address)
            )
        });
        self.proxy_note(reader).into_iter().chain(names)
    }

    fn proxy_note(&self, reader: &Reader<'_>) -> Option<String> {
        let (address, requests) = self.senders.busiest()?;
        let has_most = 2 * requests > self.senders.requests();
        let is_suspect = self.senders.are_proxied(50) || has_most && is_private(address);

        let remedy = if reader.has_other_last_hop {
            "name it in a rule's trusted_proxies, or add --address x_forwarded_for"
        } else if reader.has_seen(Field::ForwardedFor) {
            "name it in a rule's trusted_proxies"
        } else {
            "replay its own log, or name the field with the client's address with --address"
        };
        is_suspect.then(|| {
            format!(
                "Warning: {address} looks like a proxy, and has {}. All clients behind it count as one. If it is \
                 yours, {remedy}.",
                part_of(requests, self.senders.requests(), "requests")
            )
        })
    }
}
