//! Groups the keys of a limit by plan. A key with a rate of its own is grouped with the others that have this rate.

use std::collections::HashMap;
use std::sync::Arc;

use indexmap::IndexMap;
use spillgate_core::limit::{Algorithm, Rule};
use spillgate_core::rate::Rate;
use spillgate_core::time::Now;

use super::advice::Needs;
use super::timeline::Counts;

/// The name for the keys that have the limit's own rate. No plan can have it.
const DEFAULT: &str = "(default)";

/// The rule of some requests, and the plan that it comes from.
#[derive(Clone, Debug)]
pub(in crate::cli) struct Terms {
    pub plan: Option<Arc<str>>,
    /// The rule without the key's top-up.
    pub plain: Arc<Rule>,
    pub rule: Arc<Rule>,
}

impl Terms {
    pub fn of(rule: &Arc<Rule>) -> Self {
        Self { plan: rule.plan().cloned(), plain: Arc::clone(rule.plain()), rule: Arc::clone(rule) }
    }

    /// Whether keys with these and with the `other` terms are grouped together.
    pub fn is_same_plan(&self, other: &Self) -> bool {
        self.id() == other.id()
    }

    fn id(&self) -> PlanId {
        (self.plan.clone(), self.plain.algorithm(), self.plain.rate(), self.plain.capacity())
    }
}

type PlanId = (Option<Arc<str>>, Algorithm, Rate, u64);

/// The keys that have the same plan and rate.
pub(super) struct Plan {
    pub name: String,
    pub rule: Arc<Rule>,
    /// Whether the limit defines the plan. Otherwise its rate comes from overrides, settings or requests.
    pub is_defined: bool,
    pub members: Vec<Member>,
    /// By the index of the member.
    pub needs: Needs,
}

/// A key's requests under one plan.
pub(super) struct Member {
    pub key: u32,
    /// With the key's own calendar and top-up.
    pub rule: Arc<Rule>,
    pub counts: Counts,
}

/// Where a key's requests are counted: the indices of the plan and of the member.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub plan: u32,
    pub member: u32,
}

/// The plans of a limit. The first has the limit's own rate.
pub(super) struct Plans {
    all: IndexMap<PlanId, Plan>,
    /// For each key, the variant of its latest request, and where that was counted.
    latest: Vec<Option<(u32, Place)>>,
    /// The members of the keys that have had several variants, by key and plan.
    former: HashMap<(u32, u32), u32>,
}

/// A rule's rate, and its burst if it has one.
pub(super) fn rate_and_burst(rule: &Rule) -> String {
    let has_burst = !rule.algorithm().windowed() && !rule.rate().is_blocked_or_unlimited();
    if has_burst { format!("{}, burst {}", rule.rate(), rule.capacity()) } else { rule.rate().to_string() }
}

impl Plan {
    fn new(name: String, terms: &Terms, is_defined: bool) -> Self {
        let rule = Arc::clone(&terms.plain);
        Self { name, needs: Needs::new(&rule), rule, is_defined, members: Vec::new() }
    }

    fn undefined(terms: &Terms) -> Self {
        let rate = format!("({})", rate_and_burst(&terms.plain));
        Self::new(terms.plan.as_ref().map_or(rate.clone(), |plan| format!("{plan} {rate}")), terms, false)
    }

    /// The indices of the members that have sent a request.
    pub fn active(&self) -> impl Iterator<Item = usize> + Clone {
        (0..self.members.len()).filter(|member| self.members[*member].counts.requests > 0)
    }
}

impl Plans {
    /// `defined` has the limit's own terms, and then those of its plans.
    pub fn new(defined: &[Terms], keys: usize) -> Self {
        let plan = |terms: &Terms| Plan::new(terms.plan.as_deref().unwrap_or(DEFAULT).to_owned(), terms, true);
        let all = defined.iter().map(|terms| (terms.id(), plan(terms))).collect();
        Self { all, latest: vec![None; keys], former: HashMap::new() }
    }

    pub fn iter(&self) -> impl Iterator<Item = &Plan> {
        self.all.values()
    }

    pub fn get_mut(&mut self, place: Place) -> &mut Plan {
        &mut self.all[place.plan as usize]
    }

    /// Where a request of `key` is counted. The key's requests with the same `variant` have the same `terms`.
    pub fn place(&mut self, key: u32, variant: u32, now: Now, terms: impl FnOnce() -> Terms) -> Place {
        let latest = self.latest[key as usize];
        match latest {
            Some((known, place)) if known == variant => return place,
            Some((_, place)) => _ = self.former.insert((key, place.plan), place.member),
            None => {}
        }

        let terms = terms();
        let entry = self.all.entry(terms.id());
        let index = entry.index() as u32;
        let plan = entry.or_insert_with(|| Plan::undefined(&terms));

        let member = self.former.get(&(key, index)).copied().unwrap_or(plan.members.len() as u32);
        match plan.members.get_mut(member as usize) {
            Some(known) => known.rule = terms.rule,
            None => {
                plan.members.push(Member { key, rule: terms.rule, counts: Counts::default() });
                plan.needs.add_key();
            }
        }

        let place = Place { plan: index, member };
        self.latest[key as usize] = Some((variant, place));
        if let Some((_, former)) = latest.filter(|(_, former)| former.plan != index) {
            self.carry_over(former, place, now);
        }
        place
    }

    /// A key that changes its plan keeps its used tokens, unless the plans have different windows.
    fn carry_over(&mut self, from: Place, to: Place, now: Now) {
        let Plan { members, needs, .. } = self.get_mut(from);
        let former_rule = Arc::clone(&members[from.member as usize].rule);
        let used = needs.used(from.member as usize, &former_rule, now);

        let Plan { members, needs, .. } = self.get_mut(to);
        let rule = &members[to.member as usize].rule;
        if rule.has_same_parts(&former_rule) {
            needs.carry_over(to.member as usize, rule, used, now);
        }
    }
}
