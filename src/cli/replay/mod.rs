//! `spillgate replay`: sends a log through the daemon's rules and limits, in virtual time.
//!
//! `route` turns each request into checks, and `sorted` puts them in the order of time. `decide` gives them to a real
//! node without peers, and `tally` counts its decisions for each of the `plans`. `advice` measures what each key needs.
//! `cluster` simulates the minutes with the most denials on several nodes. `live` tallies the requests that `spillgate tune`
//! has recorded instead.
//! `words` describes the `results`, for the terminal and for the `files`.

mod advice;
mod args;
mod clients;
mod cluster;
mod decide;
mod examples;
mod files;
mod handles;
mod live;
mod plans;
mod recorded;
mod results;
mod route;
mod routed;
mod sorted;
mod tally;
mod timeline;
mod words;

use std::io::Write;
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use spillgate_config::{Config, FORGET_AFTER_DEFAULT, GOSSIP_INTERVAL_DEFAULT, STALE_AFTER_DEFAULT, limit_of_change};
use spillgate_core::gossip::Pace;
use spillgate_core::internals::records::{Kind, Record, Source};
use spillgate_core::limit::Limits;
use spillgate_core::node::{Node, NodeConfig};
use spillgate_core::time::{Nanos, Now};
use spillgate_core::view::ReplicaId;
use spillgate_daemon::storage::records::RecordLog;
use spillgate_readers::log::{Options, Reader};
use spillgate_text::counted;

pub use self::args::ReplayArgs;
pub(super) use self::handles::{MaskedKeys, name_with_handle};
pub(super) use self::live::{Sender, Traffic, analyse, terms};
pub(super) use self::plans::Terms;
pub(super) use self::results::{RecordingResults, Results, TrialResults};
use self::route::Router;
pub(super) use self::routed::Names;
use self::routed::Routed;
use self::tally::Tally;
pub(super) use self::words::sample_note;
use super::Exit;

/// Replays the logs, and prints and writes the results.
pub(super) fn run(args: &ReplayArgs, out: &mut impl Write) -> anyhow::Result<Exit> {
    let config = args.config()?;
    let scenario = args.scenario.as_deref().map(spillgate_sim::scenario::Setup::load).transpose()?;
    make_directory(args.out.as_deref())?;

    let mut results = Results { notes: config.warnings().cloned().collect(), ..Results::default() };
    let node = single_node(&config, args.config.is_some(), &mut results.notes);
    let mut routed = read(args, &config, &node, &mut results)?;
    results.notes.extend(routed.limits.iter().filter_map(|limit| recorded::set_own_rates(&node, limit)));

    let progress = bar("replaying {wide_bar} {percent} %", routed.checks.len());
    let tallies = decide::replay(&node, &mut routed, &progress).context(sorted::FAILURE)?;
    drop(progress);
    if node.table().evictions() > 0 {
        let max_keys = config.node.max_keys;
        results
            .notes
            .push(format!("More than {max_keys} keys (max_keys) were in use, so the node forgot some counts."));
    }
    drop(node);
    results.limits = tallies.iter().map(Tally::results).collect();
    if routed.is_recording {
        results.requests = results.limits.iter().map(|limit| limit.requests).max().unwrap_or_default();
    }

    let setup = cluster::setup(args, &config, scenario, routed.nodes.len())?;
    if let Some(setup) = &setup {
        let progress = bar("simulating {wide_bar} {pos} of {len} runs, {elapsed}", 0);
        cluster::simulate(setup, &mut routed, &tallies, &mut results, &progress)?;
    }

    let hint = "\nThis is what one node does. To see what a cluster would change, add --nodes 3 --latency 1ms.\n";
    let ending = if setup.is_none() { hint } else { "" };
    Report { results, tallies }.publish(ending, args.out.as_deref(), args.json, out)?;
    Ok(Exit::Ok)
}

/// The results, with the counts behind them.
pub(super) struct Report {
    results: Results,
    tallies: Vec<Tally>,
}

impl Report {
    /// Prints the results as JSON, or as text with this `ending`. Writes their files into `dir`.
    pub fn publish(&self, ending: &str, dir: Option<&Path>, is_json: bool, out: &mut dyn Write) -> anyhow::Result<()> {
        let mut text = words::for_terminal(&self.results) + ending;
        let written = dir.map(|dir| files::write(dir, &self.results, &self.tallies)).transpose();
        if let (Some(dir), Ok(_)) = (dir, &written) {
            text += &format!("\nThe report is in {}.\n", dir.join("report.html").display());
        }

        let text = if is_json { serde_json::to_string(&self.results)? + "\n" } else { text };
        out.write_all(text.as_bytes()).context("cannot print")?;
        written.map(drop)
    }
}

/// Makes the directory of `--out`, if that is given.
pub(super) fn make_directory(dir: Option<&Path>) -> anyhow::Result<()> {
    let Some(dir) = dir else { return Ok(()) };
    std::fs::create_dir_all(dir).with_context(|| format!("cannot make the directory {}", dir.display()))
}

/// A progress bar on standard error. Only a terminal shows it.
pub(super) fn bar(template: &str, length: u64) -> ProgressBar {
    let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    ProgressBar::new(length).with_style(style).with_finish(ProgressFinish::AndClear)
}

/// The settings of a node without peers.
fn node_config(max_keys: usize) -> NodeConfig {
    NodeConfig {
        replica: ReplicaId { node: "replay".into(), incarnation: 1 },
        hash_key: [0; 16],
        max_keys,
        shards_max: 1,
        clustered: false,
        pace: Pace {
            interval: GOSSIP_INTERVAL_DEFAULT,
            stale_after: STALE_AFTER_DEFAULT,
            forget_after: FORGET_AFTER_DEFAULT,
        },
    }
}

/// A node without peers. It has the settings of keys from `data_dir`, and the limits that only `data_dir` has. The
/// default directory counts only if the configuration `has_file`, because it need not belong to the limits of flags.
fn single_node(config: &Config, has_file: bool, notes: &mut Vec<String>) -> Node {
    let node = Node::new(node_config(config.node.max_keys), config.limits.clone());

    let (true, Some(directory)) = (has_file, &config.node.storage.directory()) else { return node };
    let today = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = Now { wall: Nanos::from_secs(today.as_secs()).0, ..Now::at(Nanos::ZERO) };
    let cluster = config.cluster.as_ref().map(|cluster| cluster.name.as_str());
    let read = RecordLog::new(directory, cluster).inspect(|mut records| {
        // today's bans say nothing about the time of the log
        let is_settings = |record: &Record| record.subject().is_some_and(|subject| subject.kind == Kind::Settings);
        records.retain(|record| record.is_limit() || is_settings(record));
        node.merge(records, Source::Copy, now);
    });

    let directory = directory.display();
    match (read, node.records().counts().settings) {
        (Err(error), _) => {
            notes.push(format!("The settings of keys in {directory} can't be used: their file {error}."))
        }
        (Ok(()), 0) => {
            notes.extend(config.node.storage.note_if_empty().map(|note| format!("No settings of keys apply. {note}")));
        }
        (Ok(()), keys) => notes.push(format!("The settings of {} in {directory} apply.", counted(keys, "key"))),
    }

    let changes = node.records().set_limits().into_iter().filter(|change| config.limits.find(&change.name).is_none());
    let stored = changes.filter_map(|change| limit_of_change(&change).ok().flatten());
    let limits = Limits::new(config.limits.iter().map(|(_, limit)| limit.clone()).chain(stored));
    node.set_limits(limits.expect("the names differ"), now);
    node
}

/// Reads all logs, and notes in `results` what they have and lack.
fn read(args: &ReplayArgs, config: &Config, node: &Node, results: &mut Results) -> anyhow::Result<Routed> {
    let mut notes = Vec::new();
    let mut router = Router::new(args, &config.gateways, node, None, &mut notes)?;
    let headers = router.headers().to_vec();
    let has_secrets = !config.gateways.secret_limits.is_empty() || router.has_secrets();
    let mut reader = Reader::new(Options { args: &args.reading, headers: &headers, has_secrets, is_trace: false });

    let bytes = args.logs.iter().filter_map(|log| log.metadata().ok()).map(|file| file.len()).sum();
    let progress =
        bar(if bytes == 0 { "reading {bytes}" } else { "reading {wide_bar} {bytes} of {total_bytes}" }, bytes);
    let mut cache_hits = 0;
    let mut is_recording = false;
    for log in &args.logs {
        reader.read(log, &progress, &mut |request| {
            is_recording |= request.recorded_limit().is_some();
            if let Some(limit) = request.recorded_limit().filter(|_| router.is_unused()) {
                notes = Vec::from_iter(sample_note(request.sample()));
                router =
                    Router::new(args, &config.gateways, node, Some(limit), &mut notes).map_err(|e| e.to_string())?;
            }
            cache_hits += u64::from(request.is_cache_hit());
            if request.is_cache_hit() { Ok(()) } else { router.route(request) }
        })?;
        // a recording names its limit, and begins with what its keys had used
        ensure!(
            !is_recording || args.logs.len() == 1,
            "{} is a recording: replay it without other files",
            log.display()
        );
    }
    reader.require_usable()?;
    ensure!(reader.requests > 0, "the log has no request");
    ensure!(reader.requests > cache_hits, "the log has only a CDN's cache hits, which no gateway sees");
    router.require_statuses()?;

    results.notes.append(&mut notes);
    results.requests = reader.requests - cache_hits;
    results.fields = reader.sources.clone();
    results.skipped = reader.skipped;
    results.notes.extend(reader.skipped_note());
    results.notes.extend(reader.key_note.take());
    if cache_hits > 0 {
        let hits = counted(usize::try_from(cache_hits).unwrap_or(usize::MAX), "cache hit");
        results.notes.push(format!("Left out {hits} of the CDN, which no gateway sees."));
    }
    if !reader.has_fractions {
        let text = "The log has whole seconds, so the requests of one second arrive together, at its start.";
        results.notes.push(text.to_owned());
    }

    let routed = router.finish(&reader, &mut results.notes);
    ensure!(routed.first <= routed.last, "the log has no request");
    results.set_times(routed.first, routed.last);
    Ok(routed)
}
