//! Finds entries of a rule that charge one key twice for one request.

use super::condition::Clause;
use super::part::Part;
use super::rule::RuleLimit;

impl RuleLimit {
    /// Whether some plainly spelled request has the same limit and key under this entry and under `other`.
    #[must_use]
    pub fn shares_key_with(&self, other: &Self) -> bool {
        // an entry with a status beside one without is a surcharge
        let counts_same_responses = match (&self.status, &other.status) {
            (Some(own), Some(others)) => own.overlaps(others),
            (own, others) => own == others,
        };
        if self.limit != other.limit || !counts_same_responses {
            return false;
        }

        let others = other.alternatives();
        self.alternatives().iter().any(|own| {
            others.iter().any(|others| {
                let both = [&own[..], &others[..]].concat();
                let is_impossible = own.iter().any(|one| others.iter().any(|other| one.contradicts(other)));
                !is_impossible && !self.excuses(&both) && !other.excuses(&both) && self.builds_same_key(other, &both)
            })
        })
    }

    /// Whether both entries can build the same key for a request that meets `clauses`.
    fn builds_same_key(&self, other: &Self, clauses: &[&Clause]) -> bool {
        let own = self.key_form.prefixes;
        let shares_prefix = own.ipv4 == other.key_form.prefixes.ipv4 || own.ipv6 == other.key_form.prefixes.ipv6;
        let is_present = |part: &_| clauses.iter().any(|clause| clause.part() == part);
        let others = other.key.possible_ways(is_present);
        self.key
            .possible_ways(is_present)
            .iter()
            .any(|way| others.contains(way) && (shares_prefix || !way.contains(&Part::Address)))
    }

    /// The lists of clauses of which a counted request matches at least one.
    fn alternatives(&self) -> Vec<Vec<&Clause>> {
        if self.when.is_empty() {
            return vec![self.scope.0.iter().collect()];
        }
        self.when.iter().map(|condition| self.scope.0.iter().chain(&condition.0).collect()).collect()
    }

    /// Whether `unless` excuses the requests that match all `clauses`.
    fn excuses(&self, clauses: &[&Clause]) -> bool {
        let is_implied = |excuse| clauses.iter().any(|clause| clause.implies(excuse));
        self.unless.iter().any(|condition| condition.0.iter().all(is_implied))
    }
}
