//! Notices a rule's path or name that no request has, although many requests nearly have it.
//!
//! That an entry counts nothing is no sign of a mistake, because a rare path is normal. Neither is a header that no
//! visitor sends.

use super::condition::{Clause, Condition};
use super::forwarded::Forwarded;
use super::parameters::names_in_query;
use super::part::Part;
use super::path::PathPattern;
use super::rule::{GatewayRule, RuleLimit};

/// How many sampled requests must nearly match.
const NEAR_MISSES_MIN: u64 = 50;
/// Shorter names that differ in one letter, like `sid` and `uid`, are often both meant.
const SIMILAR_BYTES_MIN: usize = 6;
/// Most requests have these. A rule that names one with `x-` in front means another header.
const STANDARD_HEADERS: [&str; 2] = ["authorization", "user-agent"];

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
pub struct Typos {
    suspects: Vec<Suspect>,
    /// The headers, parameters and cookies that the rule names. None is a typo of another.
    named: Vec<Part>,
}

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
        let mut named = Vec::new();
        for part in rule.parts().filter(|part| part.name().is_some()) {
            if !named.contains(part) {
                named.push(part.clone());
            }
        }

        let names = named.iter().map(|part| {
            let typo = Typo { written: part.to_string(), meant: String::new() };
            Suspect { kind: Kind::Name(part.clone()), typo, near_misses: 0 }
        });
        let paths = rule.limits.iter().enumerate().flat_map(|(index, entry)| paths_of(index, entry));
        Self { suspects: names.chain(paths).collect(), named }
    }

    /// Compares a sampled request with the rule.
    pub fn add(&mut self, client: &Forwarded<'_>) {
        self.suspects.retain(|suspect| !suspect.kind.is_in(client));
        for suspect in &mut self.suspects {
            suspect.note_if_near(client, &self.named);
        }
    }

    /// `matched` has the number of requests that have matched each entry, also outside the sample.
    pub fn found(&self, matched: &[u64]) -> impl Iterator<Item = &Typo> {
        let has_matched = |kind: &Kind| matches!(kind, Kind::Path { entry, .. } if matched.get(*entry) != Some(&0));
        let frequent = self.suspects.iter().filter(|suspect| suspect.near_misses >= NEAR_MISSES_MIN);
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
    fn note_if_near(&mut self, client: &Forwarded<'_>, named: &[Part]) {
        match &self.kind {
            Kind::Name(part) => {
                let is_near = |other: &Part| part.name().zip(other.name()).is_some_and(|(a, b)| are_similar(a, b));
                let mut similar = parts_like(part, client).into_iter().filter(is_near);
                let Some(meant) = similar.find(|other| !named.contains(other)) else { return };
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

/// The request's headers, parameters or cookies, whichever `part` is.
fn parts_like(part: &Part, client: &Forwarded<'_>) -> Vec<Part> {
    match part {
        Part::Header(_) => client.header_names().cloned().map(Part::Header).collect(),
        Part::Query(_) => client.uris().flat_map(names_in_query).map(Part::Query).collect(),
        Part::Cookie(_) => client.cookie_names().map(Part::Cookie).collect(),
        _ => Vec::new(),
    }
}

/// Whether two names differ only in their separators, their case, a leading `x-`, or one letter after the first.
fn are_similar(written: &str, sent: &str) -> bool {
    let [own, other] = [written, sent].map(|name| name.to_ascii_lowercase().replace(['-', '_', '.'], ""));
    let lacks_x = other.strip_prefix('x') == Some(&own);
    let has_extra_x = own.strip_prefix('x') == Some(&other) && !STANDARD_HEADERS.contains(&sent);
    if own == other || lacks_x || has_extra_x {
        return true;
    }

    // proxies write an address into a header like `x-client-ip`
    let is_id_beside_address = own.ends_with("id") && other.ends_with("ip");
    let is_comparable = own.len() >= SIMILAR_BYTES_MIN && own.len().abs_diff(other.len()) <= 1;
    let have_same_start = own.chars().next() == other.chars().next();
    is_comparable && have_same_start && !is_id_beside_address && strsim::osa_distance(&own, &other) == 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_similar_to_its_typos_but_not_to_other_common_names() {
        for (written, sent, is_similar) in [
            ("x-apikey", "x-api-key", true),
            ("api-key", "x-api-key", true),
            ("x-api-key", "api_key", true),
            ("authorisation", "authorization", true),
            ("x-authorization", "authorization", false),
            ("x-user-agent", "user-agent", false),
            ("x-client-id", "x-client-ip", false),
            ("sessionid", "JSESSIONID", false),
            ("sid", "sig", false),
        ] {
            assert_eq!(are_similar(written, sent), is_similar, "{written} and {sent}");
        }
    }
}
