//! The rules that requests define.

use std::str::FromStr;

use spillgate_core::limit::{
    Accuracy, Algorithm, Anchor, Ban, CAPACITY_MAX, COST_MAX, Origin, Rule, RuleSpec, SettingsError, TimeError,
};
use spillgate_core::rate::Rate;
use spillgate_responses::schemas;
use utoipa::ToSchema;

use super::{Number, Object, ban_time, invalid, shorten};
use crate::api::problem::Problem;

/// A limit that a request defines, so that it need not be configured.
#[derive(serde::Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = Rule)]
pub(super) struct RuleBody {
    #[schema(schema_with = schemas::limit_name)]
    name: String,
    /// Tokens per period.
    #[schema(examples("100/s", "5 per 15 minutes", "1M/d"))]
    rate: String,
    #[schema(schema_with = schemas::burst)]
    burst: Option<Number>,
    #[schema(schema_with = schemas::optional_algorithm)]
    algorithm: Option<String>,
    #[schema(schema_with = schemas::optional_accuracy)]
    accuracy: Option<String>,
    /// With the accuracy `bounded`, how much the cluster may grant beyond the limit.
    max_overshoot: Option<Fraction>,
    /// For a calendar window, the IANA name of the time zone. The default is UTC.
    #[schema(example = "Europe/Berlin")]
    timezone: Option<String>,
    /// For a calendar window, the start of any one period, in local time.
    #[schema(example = "2026-01-31T00:00")]
    starts: Option<String>,
    /// Bans a key that is denied again and again.
    #[schema(value_type = Option<BanBody>)]
    ban: Option<Object<BanBody>>,
}

/// After how many denials a key is banned, and for how long.
#[derive(serde::Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewBanRule)]
struct BanBody {
    #[schema(schema_with = schemas::denials)]
    after: Number,
    /// How long the ban lasts, like `15m`.
    #[schema(example = "15m")]
    r#for: String,
}

impl RuleBody {
    pub(super) fn rule(self) -> Result<Rule, Problem> {
        let rate: Rate = self.rate.parse().map_err(|e| invalid(format!("{e}")))?;
        let mut spec =
            RuleSpec::new(self.algorithm.as_deref().map_or(Ok(Algorithm::default_for(rate)), algorithm)?, rate);
        spec.burst = self.burst.map(|n| n.whole("burst", CAPACITY_MAX)).transpose()?;
        spec.accuracy = accuracy(self.accuracy.as_deref(), self.max_overshoot)?;
        if spec.algorithm != Algorithm::CalendarWindow && (self.timezone.is_some() || self.starts.is_some()) {
            return Err(invalid(SettingsError::NoCalendar(spec.algorithm.as_str()).to_string()));
        }
        spec.anchor = Anchor { zone: parsed(self.timezone.as_deref())?, starts: parsed(self.starts.as_deref())? };
        if let Some(Object(BanBody { after, r#for })) = self.ban {
            let after = after.whole("after", COST_MAX)?;
            spec.ban = Some(Ban { after, time: ban_time(&r#for)? });
        }
        Rule::new(&self.name, Origin::Inline, spec).map_err(|e| invalid(e.to_string()))
    }
}

fn parsed<T: FromStr<Err = TimeError> + Default>(text: Option<&str>) -> Result<T, Problem> {
    text.map_or_else(|| Ok(T::default()), str::parse).map_err(|error| invalid(error.to_string()))
}

fn algorithm(given: &str) -> Result<Algorithm, Problem> {
    let all = Algorithm::ALL;
    all.into_iter().find(|a| a.as_str() == given).ok_or_else(|| {
        let known = all.map(Algorithm::as_str).join(", ");
        invalid(format!("algorithm {:?} must be one of {known}", shorten(given)))
    })
}

fn accuracy(given: Option<&str>, max_overshoot: Option<Fraction>) -> Result<Accuracy, Problem> {
    match (given, max_overshoot) {
        (None | Some("bounded"), None) => Ok(Accuracy::default()),
        (None | Some("bounded"), Some(f)) => Ok(Accuracy::Bounded { max_overshoot: f.value()? }),
        (Some("strict"), None) => Ok(Accuracy::Strict),
        (Some("gossip"), None) => Ok(Accuracy::Gossip),
        (Some(a @ ("strict" | "gossip")), Some(_)) => {
            Err(invalid(format!("max_overshoot has no meaning for accuracy {a:?}; leave one of them out")))
        }
        (Some(other), _) => {
            Err(invalid(format!("accuracy {:?} must be one of strict, bounded, gossip", shorten(other))))
        }
    }
}

/// A share of the capacity: `"5%"`, or a fraction as a number.
#[derive(serde::Deserialize, ToSchema)]
#[serde(untagged, expecting = "max_overshoot must be a percentage like \"5%\" or a fraction like 0.05")]
enum Fraction {
    Number(f64),
    Text(String),
}

impl Fraction {
    fn value(self) -> Result<f64, Problem> {
        match self {
            Self::Number(n) => Ok(n),
            Self::Text(text) => {
                let percent = text.strip_suffix('%').and_then(|n| n.trim().parse::<f64>().ok());
                let malformed = || invalid(format!("max_overshoot {:?} is not like \"5%\" or 0.05", shorten(&text)));
                percent.map(|p| p / 100.0).ok_or_else(malformed)
            }
        }
    }
}
