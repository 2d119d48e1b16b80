//! The command line: its commands, and the text of errors.

mod ban;
mod check;
pub mod client;
mod completions;
mod config;
mod credentials;
mod customer;
mod default_address;
pub mod demo;
mod doctor;
mod exit;
mod explain;
mod heard_nodes;
mod journal;
mod key;
mod key_argument;
mod lease;
mod limit;
mod output;
mod paging;
mod private;
mod reach;
mod replay;
mod run;
mod secret;
mod serve;
mod sheet;
mod shell_line;
mod simulate;
mod status;
mod terminal_text;
mod top;
mod tune;
mod usage;
mod variables;
mod webhook;

use std::io;

use clap::{Parser, Subcommand};
use spillgate_core::rate::parse_duration as duration;
use spillgate_core::time::Nanos;

pub use ban::{BanArgs, BanCommand};
pub use check::args::{ChargeArgs, CheckArgs, ClientArgs, PeekArgs, RefundArgs, ResetArgs};
pub use completions::CompletionsArgs;
pub use config::{ConfigArgs, ConfigCommand};
pub use credentials::CredentialArgs;
pub use customer::{CustomerArgs, CustomerCommand};
pub use demo::args::{AccuracyName, DemoArgs};
pub use doctor::args::DoctorArgs;
pub use journal::{ChangesArgs, DenialsArgs};
pub use key::args::{KeyArgs, KeyCommand};
pub use lease::{LeaseArgs, LeaseCommand};
pub use limit::args::{LimitArgs, LimitCommand};
pub use replay::ReplayArgs;
pub use run::RunArgs;
pub use serve::ServeArgs;
pub use simulate::SimulateArgs;
pub use status::args::StatusArgs;
pub use top::args::TopArgs;
pub use tune::TuneArgs;
pub use usage::args::{UsageArgs, UsageCommand};
pub use webhook::{WebhookArgs, WebhookCommand};

pub use exit::Exit;

/// A distributed rate limiter: every node decides by itself, and the nodes share each limit.
#[derive(Debug, Parser)]
#[command(
    name = "spillgate",
    version,
    propagate_version = true,
    max_term_width = 100,
    after_help = "\
Examples:
  spillgate demo                              three nodes, asked for three times the limit
  spillgate serve --limit api=100/s           one node with one limit, no file
  spillgate serve --config /etc/spillgate.toml
  spillgate check api user:42                 one check; exits with 0 when allowed, 1 when denied

Exit codes: 0 success, 1 a negative result, 2 wrong usage or configuration, 3 could not start."
)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a node.
    Serve(ServeArgs),
    /// Run a cluster on this machine under load, and show how well it keeps the limit.
    Demo(DemoArgs),
    /// Take tokens of a key, and show whether the request is allowed.
    Check(CheckArgs),
    /// Show how many tokens a key has, or that it is banned. Takes no tokens.
    Peek(PeekArgs),
    /// Take tokens for work that is done, even if the key has fewer left.
    #[command(after_help = check::args::CHARGE_EXAMPLES)]
    Charge(ChargeArgs),
    /// Give tokens back to a key.
    Refund(RefundArgs),
    /// Give a key all its tokens back and lift its ban, on all nodes.
    Reset(ResetArgs),
    /// Run a command under a lease, like flock across machines.
    Run(RunArgs),
    /// Show who holds leases.
    Lease(LeaseArgs),
    /// Set, delete or switch off a limit on all nodes while they run.
    Limit(LimitArgs),
    /// Give a customer one plan under all limits, now or later, or show what it has left.
    Customer(CustomerArgs),
    /// Give single keys a plan, a rate or a calendar of their own, also from a CSV file.
    Key(KeyArgs),
    /// List, export or import what keys have used under a metered limit, or give a key a top-up.
    Usage(UsageArgs),
    /// Ban a key or a network on all nodes, lift a ban, or list the bans.
    Ban(BanArgs),
    /// Show who was denied, and why, on all nodes.
    Denials(DenialsArgs),
    /// Show the latest changes of limits, rules, keys and bans, on all nodes.
    Changes(ChangesArgs),
    /// Show the nodes, limits and busiest keys that a running node knows.
    Status(StatusArgs),
    /// Watch a running node and its cluster: rates, busiest and most denied keys, round trips.
    Top(TopArgs),
    /// Check a running node and its configuration for common problems, and say what to do.
    Doctor(DoctorArgs),
    /// Record a limit's requests at all nodes: see who is denied, who is near the limit, and which limit would fit.
    Tune(TuneArgs),
    /// Send an access log through your limits: see who would be denied, and which limit would fit.
    Replay(ReplayArgs),
    /// Simulate a cluster, its network and its faults, and show how far it exceeds the limit.
    Simulate(SimulateArgs),
    /// Validate a configuration file, print its JSON Schema, or import one of envoyproxy/ratelimit.
    Config(ConfigArgs),
    /// Send a test event to the webhooks.
    Webhook(WebhookArgs),
    /// Print a new cluster secret.
    #[command(after_help = secret::EXAMPLES)]
    Secret,
    /// Print the completion script for a shell.
    Completions(CompletionsArgs),
}

/// Runs the command.
///
/// # Errors
/// The error to show to the user. [`Exit::after`] returns its exit code.
pub fn run(cli: Cli) -> anyhow::Result<Exit> {
    // a node writes these to its log
    if !matches!(cli.command, Command::Serve(_)) {
        variables::check()?.iter().for_each(|text| output::warning(text));
    }

    match cli.command {
        Command::Serve(args) => serve::run(args),
        Command::Demo(args) => demo::args::run(&args),
        Command::Check(args) => check::args::check(&args),
        Command::Peek(args) => check::args::peek(&args),
        Command::Charge(args) => check::args::charge(&args),
        Command::Refund(args) => check::args::refund(&args),
        Command::Reset(args) => check::args::reset(&args),
        Command::Limit(args) => limit::args::run(&args),
        Command::Run(args) => run::run(&args),
        Command::Lease(args) => lease::run(&args),
        Command::Customer(args) => customer::run(&args),
        Command::Key(args) => key::run(&args),
        Command::Usage(args) => usage::run(&args),
        Command::Ban(args) => ban::run(&args),
        Command::Denials(args) => journal::denials(&args),
        Command::Changes(args) => journal::changes(&args),
        Command::Status(args) => status::args::run(&args),
        Command::Top(args) => top::args::run(&args),
        Command::Doctor(args) => doctor::args::run(&args),
        Command::Tune(args) => tune::run(&args),
        Command::Replay(args) => replay::run(&args, &mut io::stdout().lock()),
        Command::Simulate(args) => simulate::run(&args, &mut io::stdout().lock()),
        Command::Config(args) => config::run(&args, &mut io::stdout().lock()),
        Command::Webhook(args) => webhook::run(&args, &mut io::stdout().lock()),
        Command::Secret => {
            private::protect_standard_output();
            secret::run(&mut io::stdout().lock())
        }
        Command::Completions(args) => completions::run(&args, &mut io::stdout().lock()),
    }
}

/// Formats `error` for the terminal, with the binary's name before each line. A cause that the text before it already
/// contains is left out.
#[must_use]
pub fn explain(error: &anyhow::Error) -> String {
    let mut text = String::new();
    for cause in error.chain().map(ToString::to_string) {
        if !text.contains(&cause) {
            text += if text.is_empty() { "" } else { ": " };
            text += &cause;
        }
    }
    text.lines().map(|line| format!("spillgate: {line}\n")).collect()
}

/// Parses the delay between two simulated nodes. With a longer one, they would take each other for dead.
fn latency(text: &str) -> Result<Nanos, String> {
    let latency = duration(text).map_err(|error| error.to_string())?;
    if latency <= Nanos::SECOND { Ok(latency) } else { Err("it must be at most 1s".to_owned()) }
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;
    use clap::CommandFactory as _;

    use super::*;

    #[test]
    fn the_command_line_definition_passes_the_checks_of_clap() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_flag_and_every_command_has_help() {
        fn see(command: &clap::Command) {
            assert!(command.get_about().is_some(), "{} has no about", command.get_name());
            for arg in command.get_arguments() {
                assert!(arg.get_help().is_some(), "{} of {} has no help", arg.get_id(), command.get_name());
            }
            command.get_subcommands().for_each(see);
        }
        see(&Cli::command());
    }

    #[test]
    fn wrong_usage_exits_with_2() {
        for args in [&["spillgate"][..], &["spillgate", "serv"], &["spillgate", "serve", "--http", "here"]] {
            assert_eq!(Cli::try_parse_from(args).unwrap_err().exit_code(), 2, "{args:?}");
        }
        assert_eq!(Cli::try_parse_from(["spillgate", "--version"]).unwrap_err().exit_code(), 0);
    }

    #[test]
    fn a_failed_start_exits_with_3_and_other_errors_with_2() {
        let taken = || anyhow::anyhow!("address 127.0.0.1:8470 is in use");
        let late = Err::<(), _>(taken()).context("http").context(spillgate_daemon::daemon::CouldNotStart).unwrap_err();
        assert_eq!(Exit::after(&late).code(), 3);
        assert_eq!(explain(&late), "spillgate: could not start: http: address 127.0.0.1:8470 is in use\n");
        assert_eq!(Exit::after(&taken()).code(), 2);
    }

    #[test]
    fn a_cause_that_an_error_contains_is_not_repeated() {
        let refused = std::io::Error::other("refused");
        let late = Err::<(), _>(refused).context("cannot connect: refused; does it run?").unwrap_err();
        assert_eq!(explain(&late), "spillgate: cannot connect: refused; does it run?\n");
    }

    #[test]
    fn every_line_of_an_error_begins_with_the_name_of_the_binary() {
        assert_eq!(
            explain(&anyhow::anyhow!("a.toml:1: x\na.toml:2: y")),
            "spillgate: a.toml:1: x\nspillgate: a.toml:2: y\n"
        );
    }
}
