//! Reads the conditions of a rule's entry: `method`, `path`, `when` and `unless`.

use http::Method;
use http::header::USER_AGENT;
use spillgate_gateways::{Clause, Condition, Part, PathPattern, RuleLimit};
use spillgate_toml::{Place, Problem, shorten};
use toml::de::{DeTable, DeValue};

use super::section::{Section, one_or_many};

const NO_EXPRESSION: &str = "it is not a regular expression; write * for any text, and a list like [\"*a*\", \"*b*\"]";
const PARTS: &str = "\"header:NAME\", \"query:NAME\", \"cookie:NAME\", bearer, address, path, method or host";

/// Reads the conditions of the entry `section`.
pub(super) struct Reader<'a, 's> {
    pub section: &'a Section<'s>,
    /// The settings that may be errors.
    pub warnings: &'a mut Vec<Problem>,
}

impl Reader<'_, '_> {
    /// Reads `method` and `path`.
    pub fn scope(&mut self) -> Condition {
        let mut clauses = Vec::new();
        let methods = self.section.list("method", "a method like \"POST\"", |item| {
            item.as_str()?.parse::<Method>().ok().map(|method| method.to_string())
        });
        if let Some(methods) = methods {
            methods.value.iter().for_each(|text| self.check_pattern(&Part::Method, text, methods.place));
            clauses.push(Clause::of_methods(methods.value));
        }
        if let Some(paths) = self.section.converted("path", texts) {
            clauses.extend(self.clause(Part::Path, paths.value, paths.place));
        }
        Condition(clauses)
    }

    /// Reads `when` or `unless`.
    pub fn conditions(&mut self, name: &str) -> Vec<Condition> {
        let tables = self.section.converted(name, |value| one_or_many(value, DeValue::as_table));
        let Some(tables) = tables else { return Vec::new() };
        if tables.value.is_empty() || tables.value.iter().any(|table| table.is_empty()) {
            self.section.report(tables.place, &format!("{name} is empty: name a part of the request, or leave it out"));
        }
        tables.value.into_iter().map(|table| self.condition(name, table)).collect()
    }

    fn condition(&mut self, name: &str, table: &DeTable<'_>) -> Condition {
        let mut clauses = Vec::new();
        for (key, value) in table {
            let place = self.section.place_of(value);
            let part = key.get_ref().parse().ok().filter(|part| !matches!(part, Part::Text(_)));
            let error = match (part, texts(value.get_ref())) {
                (Some(part), Some(patterns)) => {
                    clauses.extend(self.clause(part, patterns, place));
                    continue;
                }
                (None, _) => format!("is no part of a request: write {PARTS}"),
                (_, None) => "must be a pattern in quotes or a list of them; \"*\" means that it is there".to_owned(),
            };
            self.section.report(place, &format!("{name}: {:?} {error}", shorten(key.get_ref())));
        }
        Condition(clauses)
    }

    fn clause(&mut self, part: Part, patterns: Vec<String>, place: Place) -> Option<Clause> {
        let section = self.section;
        if patterns.is_empty() {
            section.report(place, &format!("{part} is empty: name a pattern, or leave it out"));
        }
        for text in patterns.iter().filter(|text| *text != "*") {
            if part == Part::Path && !text.starts_with(['/', '*']) {
                section.report(place, &format!("path {text:?} must begin with / or *"));
            } else {
                self.check_pattern(&part, text, place);
            }
        }
        let report = |(text, why): (String, _)| section.report(place, &format!("address {:?} {why}", shorten(&text)));
        Clause::new(part, patterns).map_err(report).ok()
    }

    /// Reports a pattern that matches no request, and warns of one that may match none.
    fn check_pattern(&mut self, part: &Part, text: &str, place: Place) {
        let has_port = || text.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        // the values of other parts, such as user ids, can have the signs of an expression
        let is_plain_part = matches!(part, Part::Host) || matches!(part, Part::Header(name) if name == USER_AGENT);
        let is_expression = || {
            ["^", "~", ".*", "(?"].iter().any(|start| text.starts_with(start))
                || is_plain_part && may_be_expression(text)
        };
        let error = match part {
            _ if text.is_empty() => Some("for requests that lack a part, write \"*\" under unless"),
            Part::Path => PathPattern::problem(text),
            Part::Method => RuleLimit::method_error(text),
            Part::Host if text.contains('/') || has_port() => Some("write the host without a scheme, a port or a path"),
            _ if is_expression() => Some(NO_EXPRESSION),
            _ => None,
        };

        let meant = if *part == Part::Method { RuleLimit::method_meant_by(text) } else { None };
        if let Some(why) = error.map(str::to_owned).or_else(|| Some(format!("did you mean {:?}?", meant?))) {
            self.section.report(place, &format!("{part} {text:?} matches no request: {why}"));
        } else if *part == Part::Method {
            self.warnings.extend(RuleLimit::method_warning(text).map(|warning| Problem::new(place, warning)));
        } else if !matches!(part, Part::Path | Part::Address) && may_be_expression(text) {
            self.warnings.push(Problem::new(place, format!("{part} {text:?} is matched literally: {NO_EXPRESSION}")));
        }
    }
}

/// Whether a pattern has the signs of a regular expression, although a value could contain them too.
fn may_be_expression(text: &str) -> bool {
    let is_auth0_id = text.starts_with("auth0|") || text.contains("oauth2|");
    let has_slashes = text.len() > 2 && text.starts_with('/') && text.ends_with("/i");
    let has_operator = [".+", "]+", "]*", "]{", "-9]", "-z]", "\\.", "\\d", "\\w", "\\s", "\\b"]
        .iter()
        .any(|sign| text.contains(sign));
    text.contains('|') && !is_auth0_id || has_slashes || has_operator || text.ends_with('$')
}

/// Reads a text or a list of texts.
fn texts(value: &DeValue<'_>) -> Option<Vec<String>> {
    one_or_many(value, |item| item.as_str().map(str::to_owned))
}
