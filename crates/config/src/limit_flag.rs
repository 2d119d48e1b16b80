//! Reads limits from a flag or an environment variable.

use spillgate_core::limit::{Accuracy, Algorithm, Limit, LimitError, MAX_OVERSHOOT_DEFAULT, OnPartition, RuleSpec};
use spillgate_core::rate::{Rate, RateError, parse_tokens};

use spillgate_toml::{shorten, suggestion};

/// The options that may follow the rate and burst of a limit.
const OPTIONS: [&str; 3] = ["algorithm", "accuracy", "on_partition"];
const ACCURACIES: [Accuracy; 3] =
    [Accuracy::Strict, Accuracy::Bounded { max_overshoot: MAX_OVERSHOOT_DEFAULT }, Accuracy::Gossip];

/// The value of `--limit`.
#[derive(Clone, Debug, Default)]
pub struct LimitFlag {
    /// The limits.
    pub limits: Vec<Limit>,
    /// The options that are given: the name of each one's limit, and its key in the file.
    pub options: Vec<(String, String)>,
}

/// Why the value of `--limit` was rejected.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum LimitFlagError {
    /// The text doesn't have the form of a limit.
    #[error("{0:?} is not like \"api=100/s\", \"api=100/s:200\" or \"api=100/s,accuracy=strict\"")]
    Form(String),
    /// The rate is invalid.
    #[error(transparent)]
    Rate(#[from] RateError),
    /// The burst isn't a number.
    #[error("burst {0:?} must be a whole number")]
    Burst(String),
    /// The burst is written like an option.
    #[error("a burst follows the rate and a colon, like \"api=100/s:200\"; \"burst={0}\" is no option")]
    BurstOption(String),
    /// The option or its value doesn't exist.
    #[error("{what} {given:?} must be one of {known}")]
    Unknown {
        /// What the text should have named.
        what: &'static str,
        /// What the text contains instead.
        given: String,
        /// The allowed names, and a suggestion.
        known: String,
    },
    /// The values don't form a valid limit.
    #[error(transparent)]
    Limit(#[from] LimitError),
}

/// Reads `NAME=RATE[:BURST][,OPTION=VALUE]...`, or several limits separated by commas. Everything else has
/// its default.
///
/// # Errors
/// [`LimitFlagError`], which says what is allowed.
pub fn parse_limits(text: &str) -> Result<LimitFlag, LimitFlagError> {
    let mut flag = LimitFlag::default();
    let mut pairs = pairs(text).ok_or_else(|| LimitFlagError::Form(shorten(text)))?.into_iter().peekable();
    while let Some((name, value)) = pairs.next() {
        let (rate_text, burst) = value.split_once(':').map_or((value, None), |(rate, burst)| (rate, Some(burst)));
        let rate = rate_text.parse::<Rate>()?;
        let mut spec = RuleSpec::new(Algorithm::default_for(rate), rate);
        spec.burst = burst.map(|b| parse_tokens(b).ok_or_else(|| LimitFlagError::Burst(shorten(b)))).transpose()?;
        while let Some((option, value)) = pairs.next_if(|(name, value)| is_option(name, value)) {
            match option {
                "algorithm" => spec.algorithm = choose("algorithm", value, Algorithm::ALL, Algorithm::as_str)?,
                "accuracy" => spec.accuracy = choose("accuracy", value, ACCURACIES, Accuracy::as_str)?,
                "on_partition" | "on-partition" => {
                    spec.choose_on_partition(choose("on_partition", value, OnPartition::ALL, OnPartition::as_str)?);
                }
                "burst" => return Err(LimitFlagError::BurstOption(shorten(value))),
                _ => return Err(unknown("option", option, &OPTIONS)),
            }
            flag.options.push((name.to_owned(), option.replace('-', "_")));
        }
        flag.limits.push(Limit::new(name, spec, &[])?);
    }
    Ok(flag)
}

/// Like [`parse_limits`], for commands that need no name. A first limit without one, like `100/s:200`, is called `api`.
///
/// # Errors
/// [`LimitFlagError`], which says what is allowed.
pub fn parse_unnamed_limits(text: &str) -> Result<LimitFlag, LimitFlagError> {
    let has_name = text.split_once('=').is_some_and(|(name, _)| !name.contains(','));
    if has_name { parse_limits(text) } else { parse_limits(&format!("api={text}")) }
}

/// The help text of `--limit`. It is made from the values that [`parse_limits`] accepts.
#[must_use]
pub fn limit_flag_help() -> String {
    format!(
        "A limit, like api=100/s, or api=100/s:200 with a burst. May be repeated. In the configuration file's limit \
         of that name, it changes only what it names. KEY is algorithm ({}), accuracy ({}) or on_partition ({})",
        Algorithm::ALL.map(Algorithm::as_str).join(", "),
        ACCURACIES.map(Accuracy::as_str).join(", "),
        OnPartition::ALL.map(OnPartition::as_str).join(", ")
    )
}

/// Splits the text into names and values. A comma starts a new pair if a name and `=` follow. Other commas separate
/// thousands.
fn pairs(text: &str) -> Option<Vec<(&str, &str)>> {
    let (mut name, mut rest) = text.split_once('=')?;
    let mut pairs = Vec::new();
    while let Some((before, after)) = rest.split_once('=') {
        let (value, next) = before.rsplit_once(',')?;
        pairs.push((name.trim(), value.trim()));
        name = next;
        rest = after;
    }
    pairs.push((name.trim(), rest.trim()));
    Some(pairs)
}

/// Returns whether the pair is an option of the limit before it. A limit may have the name of an option, but its value
/// is a rate.
fn is_option(name: &str, value: &str) -> bool {
    !value.starts_with(|c: char| c.is_ascii_digit())
        || OPTIONS.contains(&name) && !value.contains('/')
        || name == "burst" && parse_tokens(value).is_some()
}

fn choose<T: Copy, const N: usize>(
    what: &'static str,
    given: &str,
    all: [T; N],
    name: fn(T) -> &'static str,
) -> Result<T, LimitFlagError> {
    all.into_iter().find(|one| name(*one) == given).ok_or_else(|| unknown(what, given, &all.map(name)))
}

fn unknown(what: &'static str, given: &str, known: &[&'static str]) -> LimitFlagError {
    let hint = suggestion(given, known.iter().copied());
    LimitFlagError::Unknown { what, given: shorten(given), known: known.join(", ") + &hint }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn one(text: &str) -> Limit {
        let [limit] = <[Limit; 1]>::try_from(parse_limits(text).unwrap().limits).unwrap();
        limit
    }

    #[test]
    fn a_limit_is_a_token_bucket_with_every_default() {
        let limit = one("api=100/s");
        assert_eq!(*limit.rule().spec(), RuleSpec::new(Algorithm::TokenBucket, "100/s".parse().unwrap()));
        assert_eq!((limit.rule().limit(), limit.rule().capacity()), ("api", 100));
    }

    #[test]
    fn a_limit_may_have_a_burst_and_colons_in_its_name() {
        let limit = one("team:api=10/10s:1_000");
        assert_eq!((limit.rule().limit(), limit.rule().capacity()), ("team:api", 1000));
    }

    #[test]
    fn algorithm_and_accuracy_may_follow_in_any_order() {
        for algorithm in Algorithm::ALL {
            for accuracy in ACCURACIES {
                let (a, b) = (algorithm.as_str(), accuracy.as_str());
                for text in
                    [format!("api=5/m,algorithm={a},accuracy={b}"), format!("api=5/m, accuracy={b}, algorithm={a}")]
                {
                    let expected = RuleSpec { accuracy, ..RuleSpec::new(algorithm, "5/m".parse().unwrap()) };
                    assert_eq!(*one(&text).rule().spec(), expected, "{text}");
                }
            }
        }
    }

    #[test]
    fn commas_separate_limits_options_and_thousands() {
        let text = "api=10,000/s:20,000,accuracy=strict,2fa=5 per 15 minutes, accuracy=7/s,daily=1,000/d,algorithm=fixed-window";
        let limits = parse_limits(text).unwrap().limits;
        let read: Vec<_> =
            limits.iter().map(|l| (l.rule().limit(), l.rule().rate().to_string(), l.rule().capacity())).collect();
        let rate = |text: &str| text.to_owned();
        let expected = [
            ("api", rate("10000/s"), 20_000),
            ("2fa", rate("5/15m"), 5),
            ("accuracy", rate("7/s"), 7),
            ("daily", rate("1000/d"), 1000),
        ];
        assert_eq!(read, expected);
        assert_eq!(limits[0].rule().spec().accuracy, Accuracy::Strict);
        assert_eq!(limits[3].rule().algorithm(), Algorithm::FixedWindow);
    }

    #[test]
    fn a_wrong_limit_says_what_is_allowed() {
        for (flag, part) in [
            ("api", "\"api\" is not like \"api=100/s\""),
            ("api=100/s=5", "is not like \"api=100/s\""),
            ("api=100/x", "rate \"100/x\" is not like"),
            ("api=100/s:many", "burst \"many\" must be a whole number"),
            ("api=100/s:0", "burst 0 must be from 1"),
            ("=100/s", "limit name \"\" must be 1 to 128"),
            (
                "api=100/s,algoritm=fixed-window",
                "option \"algoritm\" must be one of algorithm, accuracy, on_partition; did you mean \"algorithm\"?",
            ),
            ("api=100/s,burst=many", "a burst follows the rate and a colon, like \"api=100/s:200\""),
            ("api=100/s,burst=200", "\"burst=200\" is no option"),
            ("api=100/s,algorithm=fixed_window", "calendar-window; did you mean \"fixed-window\"?"),
            ("api=100/s,accuracy=exact", "accuracy \"exact\" must be one of strict, bounded, gossip"),
            ("api=100/s,accuracy=5%", "accuracy \"5%\" must be one of strict, bounded, gossip"),
            ("api=100/s:5,algorithm=fixed-window", "burst 5 has no meaning for fixed-window"),
        ] {
            let error = parse_limits(flag).unwrap_err().to_string();
            assert!(error.contains(part), "{flag}: {error}");
        }
    }
}
