//! Scheduled changes, imports that add, and the parts of rows.

use spillgate_core::internals::key_changes::{self, KeyChange, Scheduled};
use spillgate_core::limit::KeySettings;
use spillgate_core::metering::Import;

use super::ledger::Settings;
use super::{COMPARED, KEYS, PLANS, Trial, local_time};
use crate::network::MS;

impl Trial {
    /// Gives a key a plan from a moment on, and waits for that.
    pub(super) fn schedule_plan(&mut self, index: usize) {
        let key = KEYS[index];
        let named = self.pick(&[self.named[index], Some("long")]);
        self.name_plan(key, named);

        let known = self.ledger.settings.get(key).copied().unwrap_or_default();
        let has_extra = self.ledger.grants.iter().any(|grant| grant.extra.is_some() && grant.terms.ends > self.wall());
        let plan = if has_extra { known.plan } else { self.pick(&PLANS[..3]) };

        let with_plan = |plan: Option<&str>| KeySettings { plan: plan.map(Into::into), ..KeySettings::default() };
        let scheduled = Some(Scheduled { at: self.wall() / MS + 50, settings: with_plan(plan) });
        let settings = KeySettings { starts: known.starts.map(local_time), ..with_plan(known.plan) };
        let change = [KeyChange { key: key.into(), settings, scheduled, ..KeyChange::default() }];

        let i = self.any_node();
        let prepared = self
            .cluster
            .call(i, |node, now, _| key_changes::prepare(&node.limits(), node.records(), "bill", &change, now));
        self.cluster.publish(prepared.unwrap().records);
        self.cluster.run(60 * MS);

        self.ledger.settings.insert(key, Settings { plan, ..known });
        self.ledger.follow_change(self.wall());
        self.cluster.run(100 * MS);
        self.named[index] = self.named[index].or(Some("gold"));
        self.name_plan(key, self.named[index]);
    }

    /// Adds the same usage at two nodes at once.
    pub(super) fn add(&mut self, (key, plan): (&'static str, Option<&'static str>)) {
        let used = 1 + self.cluster.random.below(60);
        self.name_plan(key, plan);

        let name = self.wall().to_string();
        for i in [self.any_node(), self.any_node()] {
            self.cluster.add_usage(i, "bill", &name, &[Import { key, plan, used }]);
        }
        self.ledger.add(key, plan, self.wall(), used.cast_signed());
        self.cluster.run(200 * MS);
    }

    /// The parts of each row must add up to it, and those of a final row must be the same at all nodes.
    pub(super) fn compare_parts(&mut self) {
        self.cluster.exchange_records();
        let since = self.wall() - COMPARED;
        let rows_at = |i: usize| {
            let rows = KEYS.map(|key| self.cluster.node(i).metering().rows("bill", key, self.cluster.present(i)));
            rows.map(|rows| Vec::from_iter(rows.into_iter().filter(|row| row.period.ends > since)))
        };

        let all = Vec::from_iter(self.cluster.up().into_iter().map(rows_at));
        for (key, row) in all
            .iter()
            .flat_map(|keys| keys.iter().enumerate())
            .flat_map(|(key, rows)| rows.iter().map(move |row| (key, row)))
        {
            let sum: u64 = row.parts.iter().map(|part| part.used).sum();
            assert!(sum == row.used || row.parts.is_empty() && row.plan.is_some(), "the parts don't add up: {row:?}");

            let first = all[0][key].iter().find(|first| first.period == row.period && first.is_final && row.is_final);
            assert!(first.is_none_or(|first| first.parts == row.parts), "{first:?} differs from {row:?}");
        }
    }
}
