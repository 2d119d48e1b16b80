//! `spillgate config`: validates a configuration file, explains its rules, prints its JSON Schema, or imports files of
//! envoyproxy/ratelimit.

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use clap::{Args, Subcommand};
use serde_json::json;
use spillgate_config::{Config, Overrides, json_schema, read_ratelimit_file};
use spillgate_daemon::api::limit_definitions;
use spillgate_daemon::daemon::{check_tokens, check_webhooks};
use spillgate_gateways::ratelimit::Import;
use spillgate_text::note;

use super::explain::{ExplainArgs, explain};
use super::{ClientArgs, CredentialArgs, Exit};

const CHECK_EXAMPLES: &str = "\
Examples:
  spillgate config check /etc/spillgate/spillgate.toml && systemctl reload spillgate
  spillgate config check --strict --no-secrets spillgate.toml    in CI
  spillgate config check spillgate.toml --addr 127.0.0.1:8470     before a deployment

Every problem is shown with its line. Files that the configuration names must be readable.
Exits with 0 if the file is valid, and with 2 if not, or if the cluster at --addr would reject it. With --strict, it exits with 1 if there is a warning.";
const EXPLAIN_EXAMPLES: &str = "\
Examples:
  spillgate config explain spillgate.toml https://shop.example/login -X POST --address 2001:db8::7 -H 'x-user: ann'
  spillgate config explain spillgate.toml /login -X POST --json | jq -e '.rules[0].entries[0].counted'

No node is asked, and nothing is counted.";
const SCHEMA_EXAMPLES: &str = "\
Example:
  spillgate config schema > spillgate.schema.json

An editor that supports TOML completes and explains keys if the file begins with
  #:schema ./spillgate.schema.json";

const IMPORT_EXAMPLES: &str = "\
Example:
  spillgate config import ratelimit/*.yaml >> spillgate.toml

Envoy itself can use the files without an import: name them under [envoy] rules.";

/// Arguments of `spillgate config`.
#[derive(Args, Clone, Debug)]
pub struct ConfigArgs {
    /// What to do.
    #[command(subcommand)]
    pub command: ConfigCommand,
}

/// The subcommands of `spillgate config`.
#[derive(Clone, Debug, Subcommand)]
pub enum ConfigCommand {
    /// Validate a file and print a summary of it.
    #[command(after_help = CHECK_EXAMPLES)]
    Check {
        /// The configuration file.
        file: PathBuf,
        /// Fail if there is a warning.
        #[arg(long)]
        strict: bool,
        /// Don't read the files with secrets, access tokens and certificates.
        #[arg(long)]
        no_secrets: bool,
        /// Also ask the node at this address whether its cluster would reject the limits, for example for a plan in use.
        #[arg(long, value_name = "URL")]
        addr: Option<String>,
        /// The token and the certificates for --addr.
        #[command(flatten)]
        credentials: CredentialArgs,
    },
    /// Show which entries of the rules count a request, under which keys, and why the others don't.
    #[command(after_help = EXPLAIN_EXAMPLES)]
    Explain(ExplainArgs),
    /// Print the JSON Schema of the file: every key with its values, default and meaning.
    #[command(after_help = SCHEMA_EXAMPLES)]
    Schema,
    /// Convert files of envoyproxy/ratelimit to limits and rules, and point out what has no equivalent.
    #[command(after_help = IMPORT_EXAMPLES)]
    Import {
        /// The YAML files.
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
}

pub(super) fn run(args: &ConfigArgs, out: &mut impl Write) -> anyhow::Result<Exit> {
    let mut exit = Exit::Ok;
    let text = match &args.command {
        ConfigCommand::Check { file, strict, no_secrets, addr, credentials } => {
            let read = if *no_secrets { Config::load } else { Config::check };
            let config = read(Some(file), &Overrides::default())?;
            if !*no_secrets {
                check_tokens(&config)?;
                check_webhooks(&config)?;
            }
            if addr.is_some() {
                ask_cluster(
                    &config,
                    &ClientArgs { addr: addr.clone(), credentials: credentials.clone(), json: false },
                )?;
            }

            if *strict && !config.warnings_of_check().is_empty() {
                note("the file has a warning, which --strict does not allow");
                exit = Exit::Negative;
            }
            config.to_string()
        }
        ConfigCommand::Explain(args) => explain(args)?,
        ConfigCommand::Schema => format!("{:#}\n", json_schema()),
        ConfigCommand::Import { files } => {
            let mut import = Import::default();
            let mut comments = String::new();
            for file in files {
                let warnings = read_ratelimit_file(file, |text| import.add(text)).map_err(anyhow::Error::msg)?;
                comments.extend(warnings.iter().map(|text| format!("# {}\n", text.replace(char::is_control, " "))));
            }
            format!("{comments}{import}")
        }
    };
    out.write_all(text.as_bytes()).context("cannot print")?;
    Ok(exit)
}

/// Fails if the cluster of a `node` would reject the limits of `config`.
fn ask_cluster(config: &Config, node: &ClientArgs) -> anyhow::Result<Exit> {
    let body = json!(limit_definitions(&config.limits));
    node.ask(async |client, _| client.post("/v1/config/check", &body, Duration::from_secs(10)).await.map(|_| Exit::Ok))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn check(file: PathBuf) -> anyhow::Result<String> {
        let mut out = Vec::new();
        let credentials = CredentialArgs::default();
        let command = ConfigCommand::Check { file, strict: false, no_secrets: false, addr: None, credentials };
        let args = ConfigArgs { command };
        assert_eq!(run(&args, &mut out)?, Exit::Ok);
        Ok(String::from_utf8(out)?)
    }

    #[test]
    fn a_good_file_is_summarised() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("spillgate.toml");
        let text = "
            node.id = 'a'
            [cluster]
            secret_file = 'secret'
            seeds = ['b:1']
            [[limit]]
            name = 'api'
            rate = '100/s'
            max_overshoot = '2.5%'
              [[limit.override]]
              key = 'vip'
              burst = 1000
            [[limit]]
            name = 'daily'
            algorithm = 'fixed-window'
            rate = '1M/d'
            accuracy = 'strict'
            enforce = false
            [[limit]]
            name = 'weekly'
            algorithm = 'sliding-window'
            rate = '5/7d'
        ";
        fs::write(&file, text).unwrap();
        fs::write(directory.path().join("secret"), "a secret").unwrap();

        let shown = check(file).unwrap();
        let secret = directory.path().join("secret");
        let secret = secret.display();
        let expected = format!(
            "node     a, at most 1000000 keys\n\
             data     the default directory 8470, written every 10s\n\
             http     127.0.0.1:8470, no access token\n\
             cluster  spillgate on [::]:8471, seeds b:1, secret {secret}; gossip every 10ms, stale after 200ms, \
             forgotten after 1m\n\
             limit    api: token-bucket 100/s, burst 100, bounded 2.5%, on partition continue, 1 override\n\
             limit    daily: fixed-window 1000000/d, windows aligned to UTC, strict, on partition share, dry run\n\
             limit    weekly: sliding-window 5/7d, windows counted from Thursday 1970-01-01 00:00 UTC, bounded 5%, \
             on partition share\n"
        );
        assert_eq!(shown, expected);
    }

    #[test]
    fn imported_envoy_rules_are_a_valid_configuration() {
        let directory = tempfile::tempdir().unwrap();
        let (from, to) = (directory.path().join("edge.yaml"), directory.path().join("spillgate.toml"));
        let descriptor = |what: &str, limit: &str| format!("  - {{ {what}, rate_limit: {{ {limit} }} }}\n");
        let descriptors = [
            descriptor("key: path, value: /x*", "unit: day, requests_per_unit: 2"),
            descriptor("key: plan, value: gold", "unlimited: true"),
            descriptor("key: remote_address", "unit: hour, requests_per_unit: 0"),
            descriptor("key: a/b", "unit: week, requests_per_unit: 1"),
            descriptor("key: ü", "unit: year, requests_per_unit: 1"),
            descriptor("key: \"\\n\"", "unit: second, unit_multiplier: 30, requests_per_unit: 1"),
            descriptor("key: path, value: '/a?b=*'", "unit: day, requests_per_unit: 1, key: x"),
            descriptor("key: method, value: A B", "unit: day, requests_per_unit: 1"),
        ];
        fs::write(&from, "domain: a b\ndescriptors:\n".to_owned() + &descriptors.concat()).unwrap();

        let import = |file: &PathBuf| {
            let mut out = Vec::new();
            let args = ConfigArgs { command: ConfigCommand::Import { files: vec![file.clone()] } };
            run(&args, &mut out).map(|_| out)
        };
        fs::write(&to, import(&from).unwrap()).unwrap();
        let shown = check(to).unwrap();
        for (line, times) in [("limit    a_b:", 8), ("rule     a_b", 4), (" 0/h", 1), (" unlimited", 1)] {
            assert_eq!(shown.matches(line).count(), times, "{line} in {shown}");
        }

        fs::write(&from, "domain: a\ndescriptors: 5").unwrap();
        let error = import(&from).unwrap_err();
        assert_eq!(Exit::after(&error).code(), 2);
        assert!(format!("{error}").starts_with(&format!("{}:2: ", from.display())), "{error}");
    }

    #[test]
    fn a_pattern_that_cannot_match_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("spillgate.toml");
        fs::write(&file, "[[rule]]\nname = 'web'\nlimits = [{ limit = 'api', path = '/a?b' }]\n").unwrap();
        let error = check(file).unwrap_err();
        assert_eq!(Exit::after(&error).code(), 2);
        assert!(
            error.to_string().contains("spillgate.toml:3: rule \"web\" limits \"api\": path \"/a?b\" matches no"),
            "{error}"
        );
    }

    #[test]
    fn a_bad_file_is_explained_and_exits_with_2() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("spillgate.toml");
        fs::write(&file, "[[limit]]\nname = 'api'\nrate = '100/x'\n").unwrap();
        let error = check(file.clone()).unwrap_err();
        assert_eq!(Exit::after(&error).code(), 2);
        let start = format!("spillgate: {}:3: limit \"api\": rate \"100/x\" is not like", file.display());
        assert!(super::super::explain(&error).starts_with(&start), "{error:#}");
    }
}
