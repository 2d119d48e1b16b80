//! The arguments of `spillgate demo`.

use anyhow::{bail, ensure};
use clap::{Args, ValueEnum};
use spillgate_config::parse_unnamed_limits;
use spillgate_core::limit::{Algorithm, RuleSpec};
use spillgate_core::time::Nanos;

use super::Plan;
use crate::cli::{Exit, duration};

const EXAMPLES: &str = "\
Examples:
  spillgate demo                                  three nodes with a limit of 1000/s, under three times that load
  spillgate demo --crash                          kills a node under that load, and starts it again
  spillgate demo --nodes 5 --accuracy strict      never exceeds the limit, but denies some more requests
  spillgate demo --limit 600/m --burst 50 --load 10 --for 30s
  spillgate demo --stay                           leaves the nodes running, to try them with curl";

/// Arguments of `spillgate demo`.
#[derive(Args, Clone, Debug)]
#[command(after_help = EXAMPLES)]
pub struct DemoArgs {
    /// How many nodes to start. Each is a process with free ports on the loopback interface.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=100))]
    pub nodes: u16,
    /// The limit that all nodes share: a rate, or a token bucket as for `spillgate serve`.
    #[arg(long, value_name = "[NAME=]RATE[:BURST][,KEY=VALUE]", default_value = "1000/s", value_parser = limit)]
    pub limit: RuleSpec,
    /// Capacity of a full bucket in tokens [default: the limit's tokens].
    #[arg(long, value_name = "TOKENS", value_parser = clap::value_parser!(u64).range(1..))]
    pub burst: Option<u64>,
    /// How exactly the nodes enforce the limit [default: bounded].
    #[arg(long, value_enum)]
    pub accuracy: Option<AccuracyName>,
    /// Request rate as a multiple of the limit. The first node gets most of the requests.
    #[arg(long, value_name = "TIMES", default_value = "3", value_parser = load)]
    pub load: f64,
    /// How long to send requests.
    #[arg(long = "for", value_name = "TIME", default_value = "10s", value_parser = run_time)]
    pub run_for: Nanos,
    /// Kill the node b after a third of the time, and start it again after another third.
    #[arg(long)]
    pub crash: bool,
    /// Leave the nodes running, and print commands to try on them.
    #[arg(long)]
    pub stay: bool,
}

/// The accuracy of a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum AccuracyName {
    /// All nodes together never exceed the limit.
    Strict,
    /// All nodes together exceed the limit by at most 5 %, or by one token for each node if it refills in less than a minute.
    Bounded,
    /// Each node grants what its own count allows, before it hears from the others.
    Gossip,
}

impl AccuracyName {
    /// The name in the configuration.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Strict => "strict",
            Self::Bounded => "bounded",
            Self::Gossip => "gossip",
        }
    }
}

impl DemoArgs {
    fn plan(&self) -> Plan {
        Plan {
            nodes: usize::from(self.nodes),
            rate: self.limit.rate,
            burst: self.burst.or(self.limit.burst).unwrap_or(self.limit.rate.tokens()),
            accuracy: self.accuracy.map_or(self.limit.accuracy.as_str(), AccuracyName::as_str),
            on_partition: self.limit.chosen_on_partition(),
            load: self.load,
            run_for: self.run_for.into(),
            crash: self.crash,
            stay: self.stay,
        }
    }
}

pub(in crate::cli) fn run(args: &DemoArgs) -> anyhow::Result<Exit> {
    if args.crash {
        ensure!(args.nodes >= 2, "--crash needs --nodes 2 or more, so that a node survives");
        ensure!(args.run_for >= Nanos::from_secs(3), "--crash needs --for 3s or more, to start the node again");
    }

    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
    runtime.block_on(super::run(&args.plan()))?;
    Ok(Exit::Ok)
}

fn limit(text: &str) -> anyhow::Result<RuleSpec> {
    let flag = parse_unnamed_limits(text)?;
    let [limit] = &flag.limits[..] else { bail!("the demo runs one limit") };

    let spec = limit.rule().spec();
    ensure!(
        spec.algorithm == Algorithm::TokenBucket,
        "the demo runs a token bucket; `spillgate simulate` takes any algorithm"
    );
    Ok(spec.clone())
}

fn load(text: &str) -> Result<f64, String> {
    let wrong = || format!("{text:?} must be a number above 0 and at most 1000, like 3 or 0.8");
    text.parse().ok().filter(|load| *load > 0.0 && *load <= 1000.0).ok_or_else(wrong)
}

fn run_time(text: &str) -> Result<Nanos, String> {
    let time = duration(text).map_err(|e| e.to_string())?;
    let range = Nanos::SECOND..=Nanos::from_secs(86_400);
    if range.contains(&time) { Ok(time) } else { Err(format!("{text:?} must be from 1s to 1d")) }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use spillgate_core::limit::OnPartition;

    use super::*;
    use crate::cli::{Cli, Command};

    fn parsed(flags: &[&str]) -> Result<DemoArgs, clap::Error> {
        match Cli::try_parse_from(["spillgate", "demo"].iter().chain(flags))?.command {
            Command::Demo(args) => Ok(args),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_defaults_are_those_of_the_manual() {
        let args = parsed(&[]).unwrap();
        assert_eq!((args.nodes, args.limit.rate.to_string().as_str(), args.burst), (3, "1000/s", None));
        assert_eq!((args.plan().accuracy, args.load, args.run_for), ("bounded", 3.0, Nanos::from_secs(10)));
        assert!(!args.stay);
    }

    #[test]
    fn a_limit_may_have_a_name_and_options_and_a_crash_adds_none() {
        for (limit, burst, accuracy, on_partition) in [
            ("1,000/s", 1000, "bounded", None),
            ("api=1000/s:50,on_partition=share", 50, "bounded", Some(OnPartition::Share)),
            ("1000/s,accuracy=strict", 1000, "strict", None),
        ] {
            let plan = parsed(&["--crash", "--limit", limit]).unwrap().plan();
            assert_eq!(
                (plan.rate.tokens(), plan.burst, plan.accuracy, plan.on_partition),
                (1000, burst, accuracy, on_partition)
            );
        }
    }

    #[test]
    fn values_out_of_range_are_rejected() {
        for flags in [
            ["--nodes", "0"],
            ["--nodes", "101"],
            ["--limit", "1000"],
            ["--burst", "0"],
            ["--accuracy", "exact"],
            ["--load", "0"],
            ["--load", "nan"],
            ["--for", "10ms"],
            ["--for", "ten"],
        ] {
            assert_eq!(parsed(&flags).unwrap_err().exit_code(), 2, "{flags:?}");
        }
    }
}
