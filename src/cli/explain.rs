//! `spillgate config explain`: shows how the rules of a file count one request.

use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Context as _;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method};
use clap::Args;
use spillgate_gateways::{Clause, Forwarded, GatewayRule, Listed, Part, RuleLimit, network_in};

use super::terminal_text::{counted, escaped};
use crate::config::{Config, Overrides};

/// An address that is reserved for examples.
const DEFAULT_ADDRESS: &str = "192.0.2.1";

/// Arguments of `spillgate config explain`.
#[derive(Args, Clone, Debug)]
pub struct ExplainArgs {
    /// The configuration file.
    pub file: PathBuf,
    /// The URL that the client requests, or only its path and query.
    pub url: String,
    /// The request's method.
    #[arg(long, short = 'X', default_value = "GET")]
    pub method: Method,
    /// The client's address. Without it, that is the one in the headers, or else 192.0.2.1.
    #[arg(long, value_parser = address)]
    pub address: Option<IpAddr>,
    /// A header of the request, like 'x-api-key: k1'. May be repeated.
    #[arg(long, short = 'H', value_parser = header)]
    pub header: Vec<(HeaderName, HeaderValue)>,
    /// Show only the rule with this name.
    #[arg(long, value_name = "NAME")]
    pub rule: Option<String>,
}

fn address(text: &str) -> Result<IpAddr, &'static str> {
    network_in(text).map(|network| network.addr()).ok_or("it must be an IP address like 192.0.2.7 or 2001:db8::7")
}

fn header(text: &str) -> Result<(HeaderName, HeaderValue), &'static str> {
    let parse = |(name, value): (&str, &str)| name.trim().parse().ok().zip(value.trim().parse().ok());
    text.split_once(':').and_then(parse).ok_or("it must be a name, a colon and a value, like 'x-api-key: k1'")
}

impl ExplainArgs {
    /// The headers with which a gateway would describe the request.
    fn headers(&self) -> anyhow::Result<HeaderMap> {
        let mut headers: HeaderMap = self.header.iter().cloned().collect();
        let has_scheme = self.url.split('/').next().is_some_and(|start| start.ends_with(':'));
        let rest = if has_scheme { self.url.split_once("://").map_or("", |(_, rest)| rest) } else { &self.url };
        let (host, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let value = |text: &str| text.parse::<HeaderValue>().context("the URL has a control character");
        headers.insert("x-forwarded-uri", value(target)?);
        headers.entry("host").or_insert(value(host)?);
        let has_address = ["x-forwarded-for", "x-real-ip", "forwarded"].iter().any(|name| headers.contains_key(*name));
        if let Some(address) = self.address {
            headers.insert("x-forwarded-for", value(&address.to_string())?);
        } else if !has_address {
            headers.insert("x-forwarded-for", HeaderValue::from_static(DEFAULT_ADDRESS));
        }
        Ok(headers)
    }
}

/// Returns the text to print.
pub(super) fn explain(args: &ExplainArgs) -> anyhow::Result<String> {
    let config = Config::load(Some(&args.file), &Overrides::default())?;
    let rules = &config.gateways.rules;
    anyhow::ensure!(!rules.is_empty(), "{} has no [[rule]]", args.file.display());
    if let Some(name) = args.rule.as_ref().filter(|name| !rules.contains_key(*name)) {
        let known: Vec<_> = rules.keys().map(String::as_str).collect();
        anyhow::bail!("unknown rule {name:?}; known are {}", known.join(", "));
    }

    let headers = args.headers()?;
    let mut lines = Vec::new();
    for (name, rule) in rules.iter().filter(|(name, _)| args.rule.as_ref().is_none_or(|only| only == *name)) {
        let client = Forwarded::new(&args.method, &headers, None, b"", &rule.addressing);
        lines.push(format!("rule {name}"));
        if let Some(reason) = why_listed(rule, &client) {
            lines.push(format!("  {reason}"));
            continue;
        }
        for (number, entry) in (1..).zip(&rule.limits) {
            let result = match why_not(&config, entry, &client) {
                Some(reason) => format!("not counted: {reason}"),
                None => how_counted(&config, rule, entry, &client),
            };
            lines.push(format!("  {number}. {}: {result}", entry.limit));
        }
    }

    Ok(lines.iter().map(|line| escaped(line) + "\n").collect())
}

fn why_listed(rule: &GatewayRule, client: &Forwarded<'_>) -> Option<&'static str> {
    Some(match rule.listed(client)? {
        Listed::Denied => "denied: the address is in deny",
        Listed::Exempt if rule.addresses.find(client.address()).is_some() => "not counted: the address is in exempt",
        Listed::Exempt => "not counted: the request is a preflight",
    })
}

fn why_not(config: &Config, entry: &RuleLimit, client: &Forwarded<'_>) -> Option<String> {
    if entry.applies(client) {
        return config.limits.find(&entry.limit).is_none().then(|| "the file has no such limit".to_owned());
    }
    if let Some(clause) = entry.scope.mismatch(client) {
        return Some(lack(clause, client));
    }
    if let Some(excuse) = entry.unless.iter().find(|condition| condition.surely_matches(client)) {
        return Some(format!("unless has {excuse}"));
    }
    let clauses = entry.when.iter().filter_map(|condition| condition.mismatch(client));
    Some(clauses.map(|clause| format!("when {}", lack(clause, client))).collect::<Vec<_>>().join("; "))
}

/// Says what a clause needs, and what the request has instead.
fn lack(clause: &Clause, client: &Forwarded<'_>) -> String {
    let found: Vec<_> = match clause.part() {
        Part::Address => client.address().iter().map(IpAddr::to_string).collect(),
        part => part.readings(client).iter().map(|text| format!("{text:?}")).collect(),
    };
    let found = if found.is_empty() { "none".to_owned() } else { found.join(" and ") };
    format!("needs {clause}, but the request has {found}")
}

fn how_counted(config: &Config, rule: &GatewayRule, entry: &RuleLimit, client: &Forwarded<'_>) -> String {
    let keys = match rule.keys(entry, client, |_| false) {
        Ok(keys) => keys.join(" and from the key "),
        Err(error) => return format!("denied: {error}"),
    };
    let tokens = counted(usize::try_from(entry.cost).unwrap_or(usize::MAX), "token");
    let mut text = format!("takes {tokens} from the key {keys}");
    let limit = config.limits.find(&entry.limit);
    if let Some(plan) = limit.and_then(|limit| entry.plan_of(limit, client)) {
        text += &format!(", with the plan {plan}");
    }
    if let Some(limit) = limit
        && let Some(index) = entry.priority_of(limit, client)
    {
        text += &format!(", with the priority {}", limit.rule().spec().reserve[index].priority);
    }
    if limit.is_some_and(|limit| !limit.rule().spec().enforce) {
        text += ", as a dry run";
    }
    if let Some(excuse) = entry.unless.iter().find(|condition| condition.mismatch(client).is_none()) {
        text += &format!("; unless has {excuse}, but not every server reads this spelling that way");
    }
    text
}
