//! The arguments of `spillgate replay`.

use std::path::PathBuf;

use clap::Args;
use spillgate_config::{Config, ConfigError, LimitFlag, Overrides, limit_flag_help, parse_limits};
use spillgate_core::time::Nanos;
use spillgate_readers::log::LogArgs;

use crate::cli::latency;

const EXAMPLES: &str = "\
Examples:
  spillgate replay access.log --limit api=60/m                  each address has 60 a minute
  spillgate replay access.log* --config spillgate.toml          the file's rules and limits
  spillgate replay access.log --limit api=60/m --nodes 12 --latency 1ms --out report
  spillgate replay calls.csv --limit llm=90k/m --time started --key customer --cost tokens

These logs need no flags: the common and combined formats of NGINX and Apache, the default formats
of Envoy and HAProxy, the JSON of Caddy, Traefik and Cloudflare, the logs of Amazon's and Google's
load balancers, the W3C format of CloudFront and IIS, and CSV or TSV with the columns
time and key. A log may be compressed with gzip, and its lines may have any order.

A replay opens no port, and does not write to data_dir. It exits with 0 also if requests would be
denied, and with 2 if no line can be read.";

/// Arguments of `spillgate replay`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct ReplayArgs {
    /// The logs, or - for standard input.
    #[arg(required = true, value_name = "LOG")]
    pub logs: Vec<PathBuf>,
    /// The configuration with the limits and rules. Without a rule, each limit counts all requests by address.
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// The limits that add to or change those of the configuration file.
    #[arg(long, help = limit_flag_help(), value_name = "NAME=RATE[:BURST][,KEY=VALUE]", value_parser = parse_limits)]
    pub limit: Vec<LimitFlag>,
    /// Send the requests through this rule. May be repeated [default: all rules].
    #[arg(long, value_name = "NAME", requires = "config")]
    pub rule: Vec<String>,
    /// Also simulate a cluster of this many nodes.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub nodes: Option<u16>,
    /// The delay between two nodes, in one direction [default: 500us].
    #[arg(long, value_name = "DURATION", value_parser = latency)]
    pub latency: Option<Nanos>,
    /// Also simulate a cluster with the nodes, the network and the faults of this scenario.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["nodes", "latency"])]
    pub scenario: Option<PathBuf>,
    /// Write report.html, results.json and keys.csv to this directory, and create it if necessary.
    #[arg(long, value_name = "DIR")]
    pub out: Option<PathBuf>,
    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,
    /// How to read the logs.
    #[command(flatten)]
    pub reading: LogArgs,
}

impl ReplayArgs {
    /// The configuration with the limits of `--limit`. If the file has any secret keys, theirs are secret too.
    pub(super) fn config(&self) -> Result<Config, ConfigError> {
        let flags = Overrides { is_trial: true, ..Overrides::of_limits(&self.limit) };
        let mut config = Config::load(self.config.as_deref(), &flags)?;

        let gateways = &mut config.gateways;
        if !gateways.secret_limits.is_empty() {
            if gateways.secret_limits == gateways.secret_by_default {
                gateways.secret_by_default.extend(config.flag_limits.iter().cloned());
            }
            gateways.secret_limits.extend(config.flag_limits.iter().cloned());
        }
        Ok(config)
    }

    /// Whether `--limit` gives the limit with this name.
    pub(super) fn has_limit(&self, name: &str) -> bool {
        self.limit.iter().flat_map(|flag| &flag.limits).any(|limit| limit.rule().limit() == name)
    }
}
