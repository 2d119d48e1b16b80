//! Says what a recording covers, and what it can't tell.

use spillgate_core::time::Nanos;
use spillgate_recording::Outcome;
use spillgate_sim::report::words::grouped;
use spillgate_text::{format_millis, printable};

use super::collection::Collection;
use crate::cli::replay::{RecordingResults, Traffic, sample_note};

/// A node that has recorded for this much less than the command has waited counts as missing for a time.
const GAP_TOLERATED: Nanos = Nanos::SECOND;
/// The most nodes that a note names.
const NODES_SHOWN: usize = 10;

/// The nodes and keys that the collection covers. The command has recorded for the time `elapsed`.
pub(super) fn coverage(collection: &Collection, elapsed: Nanos) -> RecordingResults {
    let mut nodes: Vec<_> = collection.nodes.keys().cloned().collect();
    nodes.sort();

    // the time at which a recording is full is the same for all nodes
    let wanted = if collection.full_at.is_some() { Nanos::ZERO } else { elapsed.since(GAP_TOLERATED) };
    let is_partial = |node: &&String| collection.nodes[*node] < wanted || collection.missing.contains(*node);
    RecordingResults {
        partly_missing: nodes.iter().filter(is_partial).cloned().collect(),
        missing: collection.missing.iter().filter(|node| !collection.nodes.contains_key(*node)).cloned().collect(),
        nodes,
        this_node_only: collection.is_one_node_of_store,
        sample: 1 << collection.sample.halvings(),
        ended_early: collection.full_at.is_some(),
        ..RecordingResults::default()
    }
}

/// Notes on the nodes and keys that are lacking.
pub(super) fn of_coverage(coverage: &RecordingResults) -> Vec<String> {
    let mut notes = Vec::new();
    if !coverage.missing.is_empty() {
        let nodes = listed(&coverage.missing);
        notes.push(format!("These nodes are missing, because they did not respond or are too old to record: {nodes}."));
    }
    if !coverage.partly_missing.is_empty() {
        notes.push(format!("These nodes are missing for a part of the time: {}.", listed(&coverage.partly_missing)));
    }
    if coverage.this_node_only {
        let text = "This is this node only: without [cluster], it can't ask the others that share its store. A trial \
                    and the advice lack their requests.";
        notes.push(text.to_owned());
    }

    notes.extend(sample_note(coverage.sample));
    if coverage.ended_early {
        notes.push(
            "The recording has ended early, because a few keys have sent more requests than it holds.".to_owned(),
        );
    }
    notes
}

fn listed(nodes: &[String]) -> String {
    let shown = Vec::from_iter(nodes.iter().take(NODES_SHOWN).map(|node| printable(node))).join(", ");
    if nodes.len() > NODES_SHOWN { format!("{shown}, and {} more", nodes.len() - NODES_SHOWN) } else { shown }
}

/// Notes on what the requests can't tell.
pub(super) fn of_traffic(traffic: &Traffic, is_trial: bool) -> Vec<String> {
    let mut notes = Vec::new();
    let by_cluster = traffic.requests.iter().filter(|request| request.outcome == Outcome::DeniedByCluster).count();
    if by_cluster > 0 {
        notes.push(format!(
            "The nodes have denied {} of the requests although their keys had the tokens: peers were silent or slow, or \
             too many requests waited. \
             `spillgate denials` has the reasons.",
            grouped(by_cluster as u64)
        ));
    }

    let rule = &traffic.defined[0].plain;
    if !is_trial && !rule.spec().enforce && rule.spec().ban.is_some() {
        notes.push("A dry run bans nobody. --try also shows the requests that bans would deny.".to_owned());
    }
    if rule.is_plain_counter() {
        notes.push(
            "The application only counts here, and decides by itself. --try shows whom its limit denies.".to_owned(),
        );
    } else if !rule.rate().is_blocked_or_unlimited() && rule.window() > traffic.span.end.since(traffic.span.start) {
        notes.push(format!(
            "The limit takes {} to refill, which is longer than the recording. Each key begins with what it had used, \
             but may need more than this shows.",
            format_millis(rule.window().as_secs_f64() * 1e3)
        ));
    }
    notes
}
