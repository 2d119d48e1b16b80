//! Summarizes a configuration in a few lines, for `spillgate config check`.

use std::collections::{BTreeSet, HashMap};
use std::fmt;

use spillgate_core::limit::{Accuracy, Algorithm, Limit, Limits, OnPartition};
use spillgate_core::time::Nanos;
use spillgate_gateways::{GatewayRule, Listed};
use spillgate_toml::suggestion;

use super::{ClusterSection, Config, CredentialFiles, HttpConfig, RedisSection, Storage};

const DAY: Nanos = Nanos::from_secs(86_400);

impl Config {
    /// All warnings that the summary has.
    #[must_use]
    pub fn warnings_of_check(&self) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.warnings().cloned());
        if self.redis.as_ref().is_some_and(|redis| redis.url.has_sentinel_port()) {
            let text = "redis.url has a Sentinel's port; a Sentinel needs \"redis+sentinel://HOST:PORT/NAME\"";
            warnings.push(text.to_owned());
        }

        let mut hints = HashMap::new();
        for (rule, limit) in self.gateways.missing_limits(&self.limits) {
            let hint =
                hints.entry(limit).or_insert_with(|| suggestion(limit, self.limits.iter().map(|(name, _)| name)));
            warnings.push(format!("the rule {rule} names the limit {limit:?}, which is not in this file{hint}"));
        }
        warnings
    }
}

impl fmt::Display for Config {
    /// Writes a line for the node, each listener, the cluster and each limit.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "node     {}, at most {} keys", self.node.id, self.node.max_keys)?;
        let every = self.node.snapshot_interval;
        match &self.node.storage {
            Storage::Named(directory) => writeln!(f, "data     {}, written every {every}", directory.display())?,
            // the node may run as another user, with another state directory
            Storage::Default(folder) => writeln!(f, "data     the default directory {folder}, written every {every}")?,
            Storage::MemoryOnly => writeln!(f, "data     in memory only")?,
        }
        writeln!(f, "http     {}", HttpLine(&self.http))?;
        if let Some(resp) = &self.resp {
            let token =
                if self.http.token_files().next().is_some() { "AUTH with an access token" } else { "no access token" };
            writeln!(f, "resp     {}, {token}", resp.listen)?;
        }

        match &self.cluster {
            None => writeln!(f, "cluster  none, a single node")?,
            Some(cluster) => writeln!(f, "cluster  {}", ClusterLine(cluster))?,
        }
        if let Some(redis) = &self.redis {
            writeln!(f, "redis    {}", RedisLine(redis))?;
        }
        if let Some(memcached) = &self.memcached {
            let tls = if memcached.tls.is_some() { ", TLS" } else { "" };
            writeln!(f, "memcached {}, timeout {}{tls}", memcached.servers.join(", "), memcached.timeout)?;
        }

        if self.limits.is_empty() {
            writeln!(f, "limit    none")?;
        }
        for (name, limit) in self.limits.iter() {
            writeln!(f, "limit    {name}: {}", LimitLine(limit, self.on_partition()))?;
        }
        for webhook in &self.webhooks {
            writeln!(f, "webhook  {}: {}", webhook.name, webhook.types.join(", "))?;
        }
        for (domain, rules) in self.gateways.domains.iter() {
            writeln!(f, "envoy    domain {domain}: {rules} {}", if rules == 1 { "rule" } else { "rules" })?;
        }
        if self.gateways.shadow_mode {
            writeln!(f, "envoy    shadow mode: all requests are allowed")?;
        }

        for warning in self.warnings_of_check() {
            writeln!(f, "warning  {warning}")?;
        }

        for (name, rule) in &self.gateways.rules {
            let named = rule.limits.iter().map(|c| match self.limits.find(&c.limit) {
                Some(_) => c.limit.clone(),
                None => format!("{} (no such limit)", c.limit),
            });
            writeln!(f, "rule     {name}: {}{}", named.collect::<Vec<_>>().join(", "), uncounted(rule))?;
            if let Some(delay) = longest_delay(rule, &self.limits) {
                writeln!(f, "rule     {name} delays for up to {delay}; the gateway's timeout must be 1s longer")?;
            }
        }
        Ok(())
    }
}

/// The longest time for which a rule holds a response. `None` if it holds none.
fn longest_delay(rule: &GatewayRule, limits: &Limits) -> Option<Nanos> {
    if rule.delays != Some(true) {
        return None;
    }
    let names = BTreeSet::from_iter(rule.limits.iter().map(|entry| &entry.limit));
    let limits = names.into_iter().filter_map(|name| limits.find(name));
    let rates = limits.flat_map(|limit| {
        let overrides = limit.overrides().into_iter().map(|(_, rate)| rate);
        overrides.chain(limit.plans().map(|(_, rate)| rate)).chain([limit.rule()])
    });
    let buckets =
        rates.filter(|rate| rate.algorithm() == Algorithm::LeakyBucket && !rate.rate().is_blocked_or_unlimited());
    buckets.map(|bucket| bucket.window().min(bucket.spec().max_delay.unwrap_or(Nanos::MAX))).max()
}

/// Describes the requests that a rule does not count.
fn uncounted(rule: &GatewayRule) -> String {
    let lists = [(Listed::Exempt, "exempt"), (Listed::Denied, "denied")];
    let lists = lists.into_iter().map(|(listed, word)| (rule.addresses.count(listed), word));
    let mut parts: Vec<_> = lists.filter(|(n, _)| *n > 0).map(|(n, word)| format!("{n} {word}")).collect();
    parts.extend(rule.allows_preflights.then(|| "preflights not counted".to_owned()));
    if parts.is_empty() { String::new() } else { format!("; {}", parts.join(", ")) }
}

/// A fraction in percent, rounded to thousandths, because binary fractions have many digits.
fn percent(fraction: f64) -> f64 {
    (fraction * 1e5).round() / 1e3
}

struct HttpLine<'a>(&'a HttpConfig);

impl fmt::Display for HttpLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0.listen, &self.0.unix) {
            (Some(listen), Some(unix)) => write!(f, "{listen} and {}", unix.display())?,
            (Some(listen), None) => write!(f, "{listen}")?,
            (None, Some(unix)) => write!(f, "{}", unix.display())?,
            (None, None) => f.write_str("none")?,
        }
        for (key, file) in self.0.token_files() {
            write!(f, ", {} from {}", key.trim_end_matches("_file").replace('_', " "), file.display())?;
        }
        if self.0.token_files().next().is_none() {
            f.write_str(", no access token")?;
        }
        let Some(tls) = &self.0.tls else { return Ok(()) };
        write!(f, ", TLS with {}", tls.cert.display())?;
        tls.client_ca.iter().try_for_each(|ca| write!(f, ", client certificates of {}", ca.display()))
    }
}

struct ClusterLine<'a>(&'a ClusterSection);

impl fmt::Display for ClusterLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cluster = self.0;
        write!(f, "{} on {}", cluster.name, cluster.listen)?;
        if let Some(advertise) = cluster.advertise {
            write!(f, " as {advertise}")?;
        }
        match cluster.seeds.as_slice() {
            [] => f.write_str(", no seeds")?,
            seeds => write!(f, ", seeds {}", seeds.join(" "))?,
        }
        match &cluster.credentials {
            CredentialFiles::Secret(secret) => write!(f, ", secret {}", secret.display())?,
            CredentialFiles::Tls { cert, .. } => write!(f, ", certificate {}", cert.display())?,
        }
        write!(f, "; gossip every {}", cluster.gossip_interval)?;
        write!(f, ", stale after {}, forgotten after {}", cluster.stale_after, cluster.forget_after)?;
        if let Some(choice) = cluster.on_partition {
            write!(f, ", on partition {}", choice.as_str())?;
        }
        Ok(())
    }
}

struct RedisLine<'a>(&'a RedisSection);

impl fmt::Display for RedisLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let RedisSection { url, mode, timeout, min_peers, .. } = self.0;
        write!(f, "{url}, {}, timeout {timeout}, at least {min_peers} peers", mode.as_str())
    }
}

/// Describes a limit in one line, without any key. The second field is the cluster's default.
pub struct LimitLine<'a>(pub &'a Limit, pub Option<OnPartition>);

impl fmt::Display for LimitLine<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rule = self.0.rule();
        let spec = rule.spec();
        write!(f, "{} {}", spec.algorithm.as_str(), spec.rate)?;
        match spec.algorithm.windowed() {
            true if rule.is_concurrency() => write!(f, ", leases last {}", spec.lease_ttl)?,
            false => write!(f, ", burst {}", rule.capacity())?,
            true if spec.algorithm == Algorithm::ExpiringCounter => {}
            true if spec.algorithm == Algorithm::CalendarWindow => {
                write!(f, ", in {} from {}", spec.anchor.zone.name(), spec.anchor.starts)?;
            }
            true if DAY.0.is_multiple_of(spec.rate.period().0) => f.write_str(", windows aligned to UTC")?,
            true => f.write_str(", windows counted from Thursday 1970-01-01 00:00 UTC")?,
        }

        write!(f, ", {}", spec.accuracy.as_str())?;
        if let Accuracy::Bounded { max_overshoot } = spec.accuracy {
            write!(f, " {}%", percent(max_overshoot))?;
        }
        write!(f, ", on partition {}", rule.on_partition(self.1).as_str())?;
        for reserve in &spec.reserve {
            write!(f, ", priority {} leaves {}%", reserve.priority, percent(reserve.fraction))?;
        }
        if let Some(ban) = spec.ban {
            write!(f, ", ban for {} after {} denial{}", ban.time, ban.after, if ban.after == 1 { "" } else { "s" })?;
        }
        if let Some(growth) = self.0.ban_growth() {
            growth.later.iter().try_for_each(|time| write!(f, ", then for {time}"))?;
            write!(f, ", bans are forgotten after {}", growth.forget)?;
        }

        self.0.plans().try_for_each(|(name, plan)| write!(f, ", plan {name} {}", plan.rate()))?;
        if !spec.enforce {
            f.write_str(", dry run")?;
        }
        match self.0.overrides().len() {
            0 => Ok(()),
            1 => f.write_str(", 1 override"),
            n => write!(f, ", {n} overrides"),
        }
    }
}
