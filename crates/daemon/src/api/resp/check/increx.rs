//! `INCREX` of Redis 8.8, in the form that limits a rate. It is a check under an expiring counter.

use std::borrow::Cow;

use spillgate_core::decision::Decision;
use spillgate_core::limit::{CAPACITY_MAX, COST_MAX};
use spillgate_core::rate::PERIOD_MAX;
use spillgate_core::time::Nanos;

use super::{Form, Rules, malformed, shown, text, whole};
use crate::api::problem::{Kind, Problem};
use crate::api::request::{CheckRequest, Limit};
use crate::api::resp::reply::Reply;
use crate::api::resp::wire::Args;

const USAGE: &str = Form::Increx.usage();

/// What the command asks for. Its options may come in any order.
pub fn wanted<'a>(args: &'a Args, bytes: &'a [u8], rules: &Rules) -> Result<CheckRequest<'a>, Problem> {
    let mut cost = None;
    let mut bound = None;
    let mut period = None;
    let mut enx = false;
    let mut rest = (2..args.len()).map(|i| args.of(bytes, i));
    while let Some(option) = rest.next() {
        let is = |name: &str| option.eq_ignore_ascii_case(name.as_bytes());
        let mut value = |name: &str, max: u64| {
            let value = rest.next().ok_or_else(|| malformed(format!("{name} needs a value"), USAGE))?;
            whole(value, name, max, USAGE)
        };
        let is_repeated = match () {
            () if is("BYINT") => cost.replace(value("BYINT", COST_MAX)?).is_some(),
            () if is("UBOUND") => bound.replace(value("UBOUND", CAPACITY_MAX)?).is_some(),
            () if is("EX") => period.replace(value("EX", PERIOD_MAX.as_secs_ceil())? * 1000).is_some(),
            () if is("PX") => period.replace(value("PX", PERIOD_MAX.as_millis_ceil())?).is_some(),
            () if is("ENX") => std::mem::replace(&mut enx, true),
            () => return Err(malformed(format!("option {} is not supported", shown(option)), USAGE)),
        };
        if is_repeated {
            return Err(malformed(format!("option {} repeats an earlier one", shown(option)), USAGE));
        }
    }

    let missing = |name: &str| malformed(format!("INCREX without {name} is not supported"), USAGE);
    let bound = bound.ok_or_else(|| missing("UBOUND"))?;
    let period = period.ok_or_else(|| missing("EX or PX"))?;
    if !enx {
        return Err(missing("ENX"));
    }
    if period == 0 {
        return Err(Problem::new(Kind::InvalidValue, format!("the expire time must be above 0; send {USAGE}")));
    }

    Ok(CheckRequest {
        limit: Limit::Inline(rules.find((Form::Increx, 0, bound, period))?),
        key: Cow::Borrowed(text(args.of(bytes, 1), "key", USAGE)?),
        cost: cost.unwrap_or(1),
        wait: Nanos::ZERO,
        priority: Cow::Borrowed("normal"),
    })
}

/// Replies with the count, and with the increment that was applied.
pub fn write_reply(decision: &Decision, reply: &mut Reply<'_>) {
    reply.array(2);
    reply.unsigned(decision.used);
    reply.unsigned(if decision.allowed { decision.cost } else { 0 });
}
