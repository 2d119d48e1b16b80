//! The commands that check or charge a key: their arguments and their replies.

mod increx;

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::RwLock;
use spillgate_core::decision::{Decision, LimitRef, Reason};
use spillgate_core::limit::{Algorithm, CAPACITY_MAX, COST_MAX, Origin, Rule, RuleSpec};
use spillgate_core::rate::Rate;
use spillgate_core::time::Nanos;

use super::reply::Reply;
use super::wire::Args;
use crate::api::Api;
use crate::api::decide::retry_after;
use crate::api::gate::Operation;
use crate::api::problem::{Kind, Problem};
use crate::api::request::{CheckRequest, Limit, WAIT_MS_MAX};
use crate::api::unavailable::unavailable;
use crate::driver::is_undecided;

/// The most rules of callers that are kept for all connections. A program usually has a handful.
const RULES_MAX: usize = 1024;

/// How to use the command that charges a cost known only afterwards.
const CHARGE: &str = "SPILLGATE.CHARGE limit key cost [PLAN name]";

/// A command that checks a key. The order is that of [`super::counts::COMMANDS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Form {
    /// `CL.THROTTLE`, as in redis-cell.
    Cell,
    /// `THROTTLE`, as in throttlecrab.
    Crab,
    /// `SPILLGATE.CHECK`, under a configured limit.
    Check,
    /// `INCREX`, as in Redis.
    Increx,
}

impl Form {
    /// How to use the command, for error messages.
    pub const fn usage(self) -> &'static str {
        match self {
            Self::Cell => "CL.THROTTLE key max_burst count period [quantity]",
            Self::Crab => "THROTTLE key max_burst count period [quantity]",
            Self::Check => "SPILLGATE.CHECK limit key [cost] [WAIT ms] [PRIORITY name] [PLAN name]",
            Self::Increx => "INCREX key [BYINT n] UBOUND u EX seconds|PX milliseconds ENX",
        }
    }

    /// The limit under which callers' own rules are counted. A key keeps its count when it comes with another rule.
    const fn limit(self) -> &'static str {
        match self {
            Self::Cell => "cl.throttle",
            Self::Crab | Self::Check => "throttle",
            Self::Increx => "increx",
        }
    }

    /// The capacity for a `max_burst`. redis-cell grants one token more than `max_burst`, throttlecrab does not.
    const fn capacity(self, max_burst: u64) -> u64 {
        match self {
            Self::Cell => max_burst.saturating_add(1),
            Self::Crab | Self::Check | Self::Increx => max_burst,
        }
    }
}

/// What identifies a caller's rule: command, burst, count and period. The period of `INCREX` is in milliseconds, that
/// of the others in seconds.
type RuleKey = (Form, u64, u64, u64);

/// The rules that callers have sent. Equal rules are built once and shared, so that they can be compared by address.
#[derive(Debug, Default)]
pub struct Rules(RwLock<HashMap<RuleKey, Arc<Rule>>>);

impl Rules {
    pub(super) fn find(&self, key: RuleKey) -> Result<Arc<Rule>, Problem> {
        if let Some(rule) = self.0.read().get(&key) {
            return Ok(Arc::clone(rule));
        }
        let rule = Arc::new(rule(key)?);
        let mut rules = self.0.write();
        if rules.len() >= RULES_MAX {
            rules.clear();
        }
        Ok(Arc::clone(rules.entry(key).or_insert(rule)))
    }
}

fn rule((form, max_burst, count, period): RuleKey) -> Result<Rule, Problem> {
    let invalid = |e: &dyn fmt::Display| Problem::new(Kind::InvalidValue, format!("{e}; send {}", form.usage()));
    let (algorithm, period, burst) = match form {
        Form::Increx => (Algorithm::ExpiringCounter, Nanos::from_millis(period), None),
        _ => (Algorithm::TokenBucket, Nanos::from_secs(period), Some(form.capacity(max_burst))),
    };
    let rate = if form == Form::Increx && count == 0 { "0/s".parse() } else { Rate::new(count, period) };
    let spec = RuleSpec { burst, ..RuleSpec::new(algorithm, rate.map_err(|e| invalid(&e))?) };
    Rule::new(form.limit(), Origin::Inline, spec).map_err(|e| invalid(&e))
}

/// The shared rules, and the one that this connection used last. Most programs send the same rule with every key.
#[derive(Debug)]
pub struct RecentRule {
    rules: Arc<Rules>,
    /// The command, its arguments from `max_burst` to `period` as they came, and the rule.
    last: Option<(Form, Vec<u8>, Arc<Rule>)>,
}

impl RecentRule {
    pub fn new(rules: Arc<Rules>) -> Self {
        Self { rules, last: None }
    }

    fn find(&mut self, form: Form, args: &Args, bytes: &[u8]) -> Result<Arc<Rule>, Problem> {
        // these arguments are only numbers, so different rules never look the same
        let said = args.between(bytes, 2, 4);
        if let Some((last_form, last, rule)) = &self.last
            && (*last_form, last.as_slice()) == (form, said)
        {
            return Ok(Arc::clone(rule));
        }
        let number = |index, name| whole(args.of(bytes, index), name, u64::MAX, form.usage());
        let rule = self.rules.find((form, number(2, "max_burst")?, number(3, "count")?, number(4, "period")?))?;
        self.last = Some((form, said.to_vec(), Arc::clone(&rule)));
        Ok(rule)
    }
}

/// What the command `form` asks for, and how many tokens it gives back first. The arguments are in `bytes`.
///
/// # Errors
/// A [`Problem`] that names the argument and the value.
pub fn wanted<'a>(
    form: Form,
    args: &'a Args,
    bytes: &'a [u8],
    rules: &mut RecentRule,
) -> Result<(CheckRequest<'a>, u64), Problem> {
    match form {
        Form::Cell | Form::Crab => throttle(form, args, bytes, rules),
        Form::Check => check(args, bytes).map(|wanted| (wanted, 0)),
        Form::Increx => increx::wanted(args, bytes, &rules.rules).map(|wanted| (wanted, 0)),
    }
}

fn throttle<'a>(
    form: Form,
    args: &'a Args,
    bytes: &'a [u8],
    rules: &mut RecentRule,
) -> Result<(CheckRequest<'a>, u64), Problem> {
    if !(5..=6).contains(&args.len()) {
        return Err(arity(form));
    }
    let rule = rules.find(form, args, bytes)?;
    let (cost, refund) = if args.len() == 6 { quantity(args.of(bytes, 5), form)? } else { (1, 0) };
    let wanted = CheckRequest {
        limit: Limit::Inline(rule),
        key: Cow::Borrowed(text(args.of(bytes, 1), "key", form.usage())?),
        cost,
        wait: Nanos::ZERO,
        priority: Cow::Borrowed("normal"),
    };
    Ok((wanted, refund))
}

/// The tokens to take, and the tokens to give back. In redis-cell, a negative quantity gives tokens back.
fn quantity(arg: &[u8], form: Form) -> Result<(u64, u64), Problem> {
    if form == Form::Cell && arg.starts_with(b"-") {
        let refund = std::str::from_utf8(arg).ok().and_then(|text| text.parse::<i64>().ok()).map(i64::unsigned_abs);
        if let Some(refund) = refund.filter(|n| *n <= COST_MAX) {
            return Ok((0, refund));
        }
    }
    Ok((whole(arg, "quantity", COST_MAX, form.usage())?, 0))
}

fn check<'a>(args: &'a Args, bytes: &'a [u8]) -> Result<CheckRequest<'a>, Problem> {
    let usage = Form::Check.usage();
    if args.len() < 3 {
        return Err(arity(Form::Check));
    }

    let mut wanted = CheckRequest {
        limit: Limit::Named(Cow::Borrowed(text(args.of(bytes, 1), "limit", usage)?)),
        key: Cow::Borrowed(text(args.of(bytes, 2), "key", usage)?),
        cost: 1,
        wait: Nanos::ZERO,
        priority: Cow::Borrowed("normal"),
    };

    let mut next = 3;
    // everything but an option's name is read as a cost, so that the error for a mistyped cost says so
    if args.len() > next && !is_option(args.of(bytes, next)) {
        wanted.cost = whole(args.of(bytes, next), "cost", COST_MAX, usage)?;
        next += 1;
    }

    while next < args.len() {
        let option = args.of(bytes, next);
        let value = args.of(bytes, next + 1);
        if next + 1 == args.len() || !is_option(option) {
            return Err(malformed(format!("{} has no meaning there", shown(option)), usage));
        }
        if option.eq_ignore_ascii_case(b"wait") {
            wanted.wait = Nanos::from_millis(whole(value, "WAIT", WAIT_MS_MAX, usage)?);
        } else if option.eq_ignore_ascii_case(b"plan") {
            wanted.limit = wanted.limit.with_plan(Some(Cow::Borrowed(text(value, "PLAN", usage)?)))?;
        } else {
            wanted.priority = Cow::Borrowed(text(value, "PRIORITY", usage)?);
        }
        next += 2;
    }
    Ok(wanted)
}

fn is_option(arg: &[u8]) -> bool {
    ["wait", "priority", "plan"].iter().any(|option| arg.eq_ignore_ascii_case(option.as_bytes()))
}

pub(super) fn malformed(what: impl fmt::Display, usage: &str) -> Problem {
    Problem::new(Kind::Malformed, format!("{what}; send {usage}"))
}

fn arity(form: Form) -> Problem {
    malformed("wrong number of arguments", form.usage())
}

pub(super) fn shown(arg: &[u8]) -> String {
    let text: String = String::from_utf8_lossy(arg).chars().take(64).collect();
    format!("{text:?}")
}

pub(super) fn text<'a>(arg: &'a [u8], name: &str, usage: &str) -> Result<&'a str, Problem> {
    std::str::from_utf8(arg).map_err(|_| malformed(format!("{name} {} is not UTF-8", shown(arg)), usage))
}

pub(super) fn whole(arg: &[u8], name: &str, max: u64, usage: &str) -> Result<u64, Problem> {
    let number = std::str::from_utf8(arg).ok().and_then(|t| t.parse::<u64>().ok()).filter(|n| *n <= max);
    number.ok_or_else(|| {
        let detail = format!("{name} {} must be a whole number from 0 to {max}; send {usage}", shown(arg));
        Problem::new(Kind::InvalidValue, detail)
    })
}

/// Records a check, and writes its reply in the format of its command.
pub fn write_reply(
    api: &Api,
    form: Form,
    wanted: &CheckRequest<'_>,
    decided: &Result<Decision, Problem>,
    reply: &mut Reply<'_>,
) {
    if let Ok(decision) = decided {
        api.keeper.record(&wanted.check(), decision);
    }

    match (form, decided) {
        (_, Err(problem)) => error(problem, reply),
        (_, Ok(decision)) if is_undecided(decision) => error(&unavailable(), reply),
        (Form::Cell, Ok(decision)) => cell(decision, reply),
        (Form::Crab, Ok(decision)) => crab(decision, reply),
        (Form::Increx, Ok(decision)) => increx::write_reply(decision, reply),
        (Form::Check, Ok(decision)) => match api.reject_too_large(wanted.limit.as_ref(), decision) {
            Ok(()) => {
                let left = i64::try_from(decision.remaining).unwrap_or(i64::MAX);
                own(wanted.limit.as_ref().name(), &wanted.key, decision, left, reply);
            }
            Err(problem) => error(&problem, reply),
        },
    }
}

/// Runs `SPILLGATE.CHARGE` with its limit, key and cost, and the `options` after them.
pub async fn charge(api: &Api, [limit, key, cost]: [&[u8]; 3], options: &[&[u8]], reply: &mut Reply<'_>) {
    let charged = async {
        let limit = text(limit, "limit", CHARGE)?;
        let key = text(key, "key", CHARGE)?;
        let cost = whole(cost, "cost", CAPACITY_MAX, CHARGE)?;
        let named = match options {
            [] => LimitRef::Named(limit),
            [option, plan] if option.eq_ignore_ascii_case(b"plan") => {
                LimitRef::Plan(limit, text(plan, "PLAN", CHARGE)?)
            }
            [option, ..] => return Err(malformed(format!("{} has no meaning there", shown(option)), CHARGE)),
        };
        api.admit(Operation::Change)?;
        let charged = api.driver.charge(named, key, cost).await.map_err(|error| api.problem(&error))?;
        api.keeper.record_charge(named, key, &charged.0);
        Ok((limit, key, charged))
    };
    match charged.await {
        Ok((limit, key, (decision, left))) => own(limit, key, &decision, left, reply),
        Err(problem) => error(&problem, reply),
    }
}

/// Writes a problem as an error.
pub fn error(problem: &Problem, reply: &mut Reply<'_>) {
    let code = match problem.kind {
        Kind::Unavailable => "UNAVAILABLE",
        _ => "ERR",
    };
    reply.error(code, &problem.detail);
}

/// Replies as redis-cell does: 0 if allowed, else 1; the capacity; the remaining tokens; the seconds until a retry can
/// succeed, or -1 if the check is allowed or can never be; the seconds until all tokens are back.
fn cell(decision: &Decision, reply: &mut Reply<'_>) {
    reply.array(5);
    reply.number(i64::from(!decision.allowed));
    reply.unsigned(decision.capacity);
    reply.unsigned(decision.remaining);
    match retry_after(decision) {
        Some(time) if !decision.allowed => reply.unsigned(time.as_secs_ceil()),
        _ => reply.number(-1),
    }
    reply.unsigned(decision.reset_after.as_secs_ceil());
}

/// Replies as throttlecrab does: 1 if allowed, else 0; the capacity; the remaining tokens; the seconds until all tokens
/// are back; the seconds until a retry can succeed, 0 if the check is allowed, or -1 if it can never be.
fn crab(decision: &Decision, reply: &mut Reply<'_>) {
    reply.array(5);
    reply.number(i64::from(decision.allowed));
    reply.unsigned(decision.capacity);
    reply.unsigned(decision.remaining);
    reply.unsigned(decision.reset_after.as_secs_ceil());
    match retry_after(decision) {
        _ if decision.allowed => reply.number(0),
        Some(time) => reply.unsigned(time.as_secs_ceil()),
        None => reply.number(-1),
    }
}

/// Replies with the fields of the HTTP API, with the same names and in the same order.
fn own(limit: &str, key: &str, decision: &Decision, left: i64, reply: &mut Reply<'_>) {
    reply.map(10);
    reply.bulk("allowed");
    reply.flag(decision.allowed);
    reply.bulk("limit");
    reply.bulk(limit);
    reply.bulk("key");
    reply.bulk(key);

    let number = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    for (name, number) in [
        ("cost", Some(number(decision.cost))),
        ("capacity", Some(number(decision.capacity))),
        ("remaining", Some(left)),
        ("retry_after_ms", retry_after(decision).map(|time| number(time.as_millis_ceil()))),
        ("reset_after_ms", Some(number(decision.reset_after.as_millis_ceil()))),
        ("delay_ms", Some(number(decision.delay.as_millis_ceil()))),
    ] {
        reply.bulk(name);
        match number {
            Some(number) => reply.number(number),
            None => reply.null(),
        }
    }

    reply.bulk("reason");
    match decision.reason.map(Reason::as_str) {
        Some(reason) => reply.bulk(reason),
        None => reply.null(),
    }
}
