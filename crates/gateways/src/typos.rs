//! Notices a rule's path or name that no request has, although many requests nearly have it.
//!
//! That an entry counts nothing is no sign of a mistake, because a rare path is normal. Neither is a header that no
//! visitor sends.

use super::condition::{Clause, Condition};
use super::forwarded::Forwarded;
use super::part::Part;
use super::path::PathPattern;
use super::rule::{GatewayRule, RuleLimit};

/// How many sampled requests must nearly match.
const NEAR_MISSES_MIN: u64 = 50;
/// Shorter names that differ in one letter, like `sid` and `uid`, are often both meant.
const SIMILAR_BYTES_MIN: usize = 6;

/// A setting of a rule that is probably mistyped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Typo {
    /// What the rule has, like `header:x-apikey` or `/api/`.
    pub written: String,
    /// What would match the requests, like `header:x-api-key` or `/api/*`.
    pub meant: String,
}

/// The paths and names of one rule that no sampled request has had yet.
#[derive(Debug)]
pub struct Typos(Vec<Suspect>);

#[derive(Debug)]
struct Suspect {
    kind: Kind,
    typo: Typo,
    near_misses: u64,
}

#[derive(Debug)]
enum Kind {
    /// A header, a parameter or a cookie.
    Name(Part),
    /// A pattern that does not end in `*`. `others` are the other clauses of its condition.
    Path { entry: usize, written: PathPattern, below: PathPattern, others: Condition },
}

impl Typos {
    /// Begins to watch a rule.
    #[must_use]
    pub fn new(rule: &GatewayRule) -> Self {
        let mut suspects = Vec::new();
        for part in rule.parts().filter(|part| part.name().is_some()) {
            let typo = Typo { written: part.to_string(), meant: String::new() };
            if !suspects.iter().any(|known: &Suspect| known.typo == typo) {
                suspects.push(Suspect { kind: Kind::Name(part.clone()), typo, near_misses: 0 });
            }
        }

        suspects.extend(rule.limits.iter().enumerate().flat_map(|(index, entry)| paths_of(index, entry)));
        Self(suspects)
    }

    /// Compares a sampled request with the rule.
    pub fn add(&mut self, client: &Forwarded<'_>) {
        self.0.retain(|suspect| !suspect.kind.is_in(client));
        for suspect in &mut self.0 {
            suspect.note_if_near(client);
        }
    }

    /// `counted` has the number of requests that each entry has counted, also outside the sample.
    pub fn found(&self, counted: &[u64]) -> impl Iterator<Item = &Typo> {
        let has_matched = |kind: &Kind| matches!(kind, Kind::Path { entry, .. } if counted.get(*entry) != Some(&0));
        let frequent = self.0.iter().filter(|suspect| suspect.near_misses >= NEAR_MISSES_MIN);
        frequent.filter(move |suspect| !has_matched(&suspect.kind)).map(|suspect| &suspect.typo)
    }
}

fn paths_of(index: usize, entry: &RuleLimit) -> Vec<Suspect> {
    let mut suspects = Vec::new();
    for condition in [&entry.scope].into_iter().chain(&entry.when) {
        let (paths, others): (Vec<_>, Vec<_>) = condition.0.iter().cloned().partition(|one| *one.part() == Part::Path);

        for text in paths.iter().flat_map(Clause::written).filter(|text| !text.ends_with('*')) {
            let typo = Typo { written: text.clone(), meant: format!("{}/*", text.trim_end_matches('/')) };
            let written = PathPattern::new(&typo.written);
            let below = PathPattern::new(&typo.meant);

            let kind = Kind::Path { entry: index, written, below, others: Condition(others.clone()) };
            suspects.push(Suspect { kind, typo, near_misses: 0 });
        }
    }
    suspects
}

impl Kind {
    fn is_in(&self, client: &Forwarded<'_>) -> bool {
        match self {
            // gateways write an empty header for a missing one
            Self::Name(part) => part.readings(client).iter().any(|text| !text.is_empty()),
            Self::Path { written, .. } => client.paths().iter().any(|path| written.matches(path)),
        }
    }
}

impl Suspect {
    fn note_if_near(&mut self, client: &Forwarded<'_>) {
        match &self.kind {
            Kind::Name(part) => {
                let is_near = |other: &Part| part.name().zip(other.name()).is_some_and(|(a, b)| are_similar(a, b));
                let Some(meant) = client.parts_like(part).into_iter().find(is_near) else { return };
                self.typo.meant = meant.to_string();
            }
            Kind::Path { below, others, .. } => {
                if !client.paths().iter().any(|path| below.matches(path)) || others.mismatch(client).is_some() {
                    return;
                }
            }
        }
        self.near_misses += 1;
    }
}

/// Whether two names differ only in their separators, their case, a leading `x-`, or one letter.
fn are_similar(written: &str, sent: &str) -> bool {
    let fold = |name: &str| name.to_ascii_lowercase().trim_start_matches("x-").replace(['-', '_', '.'], "");
    let [own, other] = [written, sent].map(fold);

    let may_differ_by_one = own.len() >= SIMILAR_BYTES_MIN && own.len().abs_diff(other.len()) <= 1;
    written != sent && (own == other || may_differ_by_one && strsim::osa_distance(&own, &other) == 1)
}
