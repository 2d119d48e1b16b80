//! Compares the names of columns, and guesses which one an unknown name was meant to be.

use spillgate_toml::near_miss;

/// Words and endings that leave the meaning of a name as it is, as in `Plan Name` or `started_at`.
const ENDINGS: &str = "name id code limit tokens date time utc from at ation on ed s";
/// Usual words of other columns, which differ from a known one by a single letter.
const NO_TYPOS: &str = "date late stats send user usd average coverage";

/// The one of the `columns` that `name` spells in another way, or with a typo.
pub(super) fn hint_for(name: &str, columns: &[&'static str]) -> Option<&'static str> {
    let own = stem(name);
    if NO_TYPOS.split(' ').any(|word| stem(word) == own) {
        return None;
    }

    let near = |form: fn(&str) -> String| {
        let forms = Vec::from_iter(columns.iter().map(|column| form(column)));
        let near = near_miss(&form(name), forms.iter().map(String::as_str))?;
        Some(columns[forms.iter().position(|form| form == near)?])
    };
    near(stem).or_else(|| near(plain))
}

/// A name without its case and spacing.
pub fn plain(name: &str) -> String {
    let letters: String = name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect();
    if letters.is_empty() { name.trim().to_owned() } else { letters }
}

/// A name without its case, its spacing and its [`ENDINGS`].
fn stem(name: &str) -> String {
    let mut stem = plain(name);
    while let Some(rest) = ENDINGS.split(' ').find_map(|ending| stem.strip_suffix(ending)) {
        stem.truncate(rest.len());
    }
    stem
}

#[cfg(test)]
mod tests {
    use super::*;

    const SETTINGS: &str = "plan rate burst concurrency timezone starts expires_at scheduled_from scheduled_plan \
        scheduled_rate scheduled_burst scheduled_concurrency";
    const USAGE: &str = "used plan ends_at extra starts_at capacity final included overage";

    fn hint(name: &str, columns: &'static str) -> Option<&'static str> {
        hint_for(name, &Vec::from_iter(columns.split(' ')))
    }

    #[test]
    fn typos_and_other_spellings_get_a_hint() {
        for (columns, meant, names) in [
            (SETTINGS, "plan", "paln|pln|plsn|Plans|Plan Name|planId|plan_code"),
            (SETTINGS, "rate", "raet|rste|Rate Limit"),
            (SETTINGS, "burst", "brust|vurst"),
            (SETTINGS, "concurrency", "concurency|concurrancy|concurrent"),
            (SETTINGS, "timezone", "timzone|timeZoneName"),
            (SETTINGS, "starts", "Strats|start|starts_at|Start Date|Start Date (UTC)|startDate|started_at"),
            (SETTINGS, "expires_at", "expires|exipres_at|expires_ta|Expiry|Expiration Date|Expires On"),
            (SETTINGS, "scheduled_from", "scheduled_form|scheduled_at|Scheduled Date"),
            (SETTINGS, "scheduled_plan", "sheduled_plan|Scheduled Plan Name"),
            (USAGE, "used", "uesd|Used Tokens"),
            (USAGE, "ends_at", "Ends On|End Date|ended_at"),
            (USAGE, "overage", "overgae|Overages"),
        ] {
            names.split('|').for_each(|name| assert_eq!(hint(name, columns), Some(meant), "{name}"));
        }
    }

    #[test]
    fn the_usual_columns_of_billing_exports_get_none() {
        let names = "id|Status|State|Stats|Date|Name|Email|Currency|currency_code|Currency Code|Price|Amount|Quantity|\
            Interval|Product|Customer ID|Description|Created (UTC)|created_at|updated_at|Canceled At|paused_at|Late|\
            Plan Amount|Plan Quantity|plan_unit_price|Plan Interval|Planned Churn|Start MRR|Starter|Tax Rate|Rate Card|\
            Exchange Rate|Rating|Trial Start|Trial End|Current Period End (UTC)|next_billed_at|Date Created|Send Date|\
            Status Date|scheduled_change_action|Schedule Type|User|Users|User ID|User Name|USD|Average|Coverage|\
            Excluded|Final Amount|Extra Seats|Total|Balance|Country|Größe";
        for name in names.split('|') {
            assert_eq!([SETTINGS, USAGE].map(|columns| hint(name, columns)), [None, None], "{name}");
        }
    }
}
