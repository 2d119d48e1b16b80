//! `spillgate doctor`: checks a running node and its configuration file for common problems, and says what to do.

pub(super) mod args;
mod file;

use std::fmt::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use spillgate_config::{Config, ConfigError};
use spillgate_core::view::PeerState;
use spillgate_daemon::daemon::hold_of_single_node;
use spillgate_diagnosis::{self as diagnosis, Check, Facts, Finding, Findings, OTHER_NODES};
use spillgate_responses::{Cluster, Member};
use tokio::time::sleep;

use crate::cli::client::{Client, ClientError, parse};
use crate::cli::exit::Exit;
use crate::cli::output::Output;

/// How many intervals of the node's history to read: all, which is some minutes.
const INTERVALS: usize = spillgate_daemon::telemetry::history::INTERVALS_MAX;

/// How long to wait until the node has tried to reach all its peers. It gives each 3 s.
const REACH_MAX: Duration = Duration::from_secs(4);

async fn facts(client: &Client) -> Result<Facts, ClientError> {
    let history = client.find(&format!("/v1/history?n={INTERVALS}")).await?.unwrap_or_default();
    Ok(Facts {
        cluster: cluster(client).await?,
        limits: client.read_if_joined("/v1/limits").await?.unwrap_or_default(),
        history,
    })
}

/// The findings that the node has got from its peers.
async fn other_nodes(client: &Client) -> Result<Option<Check>, ClientError> {
    let response: Value = client.find("/v1/doctor").await?.unwrap_or_default();
    let all = response["findings"].as_array().into_iter().flatten();

    let findings: Vec<Finding> = all.filter(|one| one["check"] == OTHER_NODES).map(parse).collect::<Result<_, _>>()?;
    Ok((!findings.is_empty()).then(|| Check::new(OTHER_NODES, "", findings)))
}

/// Returns `GET /v1/cluster` once the node has tried to reach all its peers, or after [`REACH_MAX`].
async fn cluster(client: &Client) -> Result<Cluster, ClientError> {
    let until = Instant::now() + REACH_MAX;
    loop {
        let cluster: Cluster = client.read("/v1/cluster").await?;
        let is_tried = |peer: &Member| !peer.is(PeerState::Alive) || peer.reachable.is_some();
        if cluster.peers().all(is_tried) || Instant::now() >= until {
            return Ok(cluster);
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Checks the node that `client` connects to, and the configuration file if there is one. `client` is `None` if the
/// node's address is unknown. Exits with 0 if nothing is found, and with 1 if there is something to do.
///
/// # Errors
/// [`ClientError`], with exit code 2, if the node rejects the requests.
pub async fn run(
    client: Option<&Client>,
    file: Option<(&Path, &Result<Config, ConfigError>)>,
    verbose: bool,
    output: &mut Output<'_>,
) -> Result<Exit, ClientError> {
    let mut checks = file.map(|(path, config)| file::checks(path, config)).unwrap_or_default();
    let Some(client) = client else {
        let cause = "its address is unknown, because the file has errors, so it was not checked";
        let remedy = "Correct the file, or name the address with --addr.";
        checks.push(Check::new("node", "", [Finding::new(cause, remedy)]));
        return report(&checks, verbose, output);
    };

    // the peers come first, so that one that does not respond counts as silent in the facts
    let asked = async { Ok((other_nodes(client).await?, facts(client).await?)) };
    match asked.await {
        Ok((of_peers, facts)) => {
            checks.extend(diagnosis::checks(&facts));
            checks.extend(of_peers);
            if let Some((path, Ok(config))) = file {
                checks.push(file::is_in_force(path, config, &facts));
            }
        }
        Err(error @ (ClientError::Connect { .. } | ClientError::Timeout { .. } | ClientError::Exchange { .. })) => {
            let remedy = "Start the node with `spillgate serve`, or name its address with --addr. If it exits, its last \
                          message names the remedy, also in `systemctl status spillgate` or the pod's log.";
            let config = file.and_then(|(_, config)| config.as_ref().ok());
            let of_files = config.and_then(hold_of_single_node).map(|hold| Finding::new(hold.cause, hold.remedy));
            let of_directory = config.and_then(|config| config.node.storage.note_if_empty());
            let remedy = of_directory.map_or_else(|| remedy.to_owned(), |note| format!("{remedy} {note}"));
            checks.push(Check::new("node", "", [of_files.unwrap_or_else(|| Finding::new(error.to_string(), remedy))]));
        }
        Err(rejected) => return Err(rejected),
    }

    report(&checks, verbose, output)
}

fn report(checks: &[Check], verbose: bool, output: &mut Output<'_>) -> Result<Exit, ClientError> {
    output.print_text(&json!(Findings::of(checks)), &text(checks, verbose))?;
    Ok(if checks.iter().all(|check| check.findings.is_empty()) { Exit::Ok } else { Exit::Negative })
}

fn text(checks: &[Check], verbose: bool) -> String {
    let mut text = String::new();
    for check in checks {
        if verbose && check.findings.is_empty() {
            let _ = writeln!(text, "ok: {}: {}", check.name, check.fine);
        }
        for Finding { cause, remedy } in &check.findings {
            let _ = writeln!(text, "{}: {cause}\n    {remedy}", check.name);
        }
    }
    match checks.iter().map(|check| check.findings.len()).sum() {
        0 => text + "Nothing to do.",
        1 => text + "1 thing to do.",
        n => format!("{text}{n} things to do."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_is_short() {
        let finding = Finding::new("it is late", "Wait.");
        let checks = [Check::new("clocks", "well", []), Check::new("peers", "", [finding])];
        assert_eq!(text(&checks, false), "peers: it is late\n    Wait.\n1 thing to do.");
        assert!(text(&checks, true).starts_with("ok: clocks: well\npeers: "));
        assert_eq!(text(&checks[..1], false), "Nothing to do.");
    }
}
