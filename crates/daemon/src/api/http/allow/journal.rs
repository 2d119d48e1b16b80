//! Adds the denial of a client's request to the journal, with its address, method and path.

use spillgate_core::decision::Decision;
use spillgate_core::limit::{Limit, Origin};
use spillgate_gateways::{Part, Prefixes, UNKNOWN_ADDRESS, start_of_path};
use spillgate_recording::Action;

use super::visit::Visit;
use crate::api::request::CheckRequest;
use crate::journal::{ClientRequest, Denial, NETWORK_BANNED, name_of_rule};

impl Visit<'_> {
    pub(super) fn record_decisions(&self, wanted: &[CheckRequest<'_>], decisions: &[Decision]) {
        for (one, decision) in wanted.iter().zip(decisions) {
            self.api.driver.add_to_recordings(Action::Check, &one.check(), Some(decision));
            if decision.reason.is_some() {
                self.api.keeper.add_to_journal(&one.check(), decision, Some(self.request()));
            } else {
                self.api.journal.busy_keys.add(one.limit.as_ref(), &one.key, one.cost);
            }
        }
    }

    /// All addresses of the network share one row.
    pub(super) fn record_banned_network(&self, limit: &str, network: &str, is_dry_run: bool) {
        let request = Some(self.request());
        self.api.keeper.record_denial(&Denial {
            limit,
            origin: Origin::Configured,
            key: network,
            reason: NETWORK_BANNED,
            is_dry_run,
            request,
            check: None,
        });
    }

    /// Records a denial that is the rule's own, and no limit's.
    pub(super) fn record_own_denial(&self, reason: &'static str) {
        self.api.keeper.record_denial(&Denial {
            limit: &name_of_rule(self.name),
            origin: Origin::Configured,
            key: self.client.address_key(Prefixes::default()).as_deref().unwrap_or(UNKNOWN_ADDRESS),
            reason,
            is_dry_run: false,
            request: Some(self.request()),
            check: None,
        });
    }

    fn request(&self) -> ClientRequest<'_> {
        let (method, path) = self.client.request_line();
        ClientRequest { address: self.client.address(), method, path: self.without_secrets(start_of_path(path)) }
    }

    /// The start of `path`, up to the first segment that may have a secret key.
    fn without_secrets<'p>(&self, path: &'p [u8]) -> &'p [u8] {
        let mut secret_entries = self.rule.limits.iter().filter(|entry| self.is_secret(&entry.limit)).peekable();
        if secret_entries.peek().is_none() {
            return path;
        }
        if secret_entries.clone().any(|entry| entry.key.has(&Part::Path)) {
            return &[];
        }

        // in a path, the other characters may be encoded, or may end a segment
        let is_reserved = |c: char| !c.is_alphanumeric() && !"-._~".contains(c);
        let secrets = Vec::from_iter(secret_entries.flat_map(|entry| entry.secret_values(self.client)));
        let words = secrets.iter().flat_map(|secret| secret.split(is_reserved)).filter(|word| !word.is_empty());

        let segments = path
            .split_inclusive(|byte| *byte == b'/')
            .take_while(|segment| !words.clone().any(|word| String::from_utf8_lossy(segment).contains(word)));
        &path[..segments.map(<[u8]>::len).sum()]
    }

    fn is_secret(&self, limit: &str) -> bool {
        self.gateways.secret_limits.contains(limit) || self.limits.find(limit).is_some_and(Limit::has_secret_keys)
    }
}
