//! The reasons for which a starting node may only join a running cluster. If it began one, it would serve without the
//! bills and plans, and a rollout would go on to replace the nodes that have them.

use std::path::Path;

use spillgate_cluster::SeedResponses;
use spillgate_core::limit::Limits;
use spillgate_responses::Hold;

use crate::storage::unusable::{Cause, Needed, UnusableFile};

/// The most addresses that a message lists.
const LISTED_MAX: usize = 5;

pub(super) fn has_metered(limits: &Limits) -> bool {
    limits.iter().any(|(_, limit)| limit.rule().is_metered())
}

/// The hold of a node with these `limits`, if it can't use a file with rows or settings.
pub(super) fn of_files(files: &[UnusableFile], limits: &Limits) -> Option<Hold> {
    let is_needed = |file: &&UnusableFile| match file.needed {
        Needed::No => false,
        Needed::IfMetered => has_metered(limits),
        Needed::Yes => true,
    };
    let needed = Vec::from_iter(files.iter().filter(is_needed));
    if needed.is_empty() {
        return None;
    }

    let causes = Vec::from_iter(needed.iter().map(ToString::to_string)).join("; ");
    let mut remedies = Vec::from_iter(needed.iter().map(|file| file.cause.remedy()));
    remedies.dedup();
    let mut ways_around = Vec::from_iter(needed.iter().map(|file| file.way_around()));
    ways_around.dedup();
    let ways_around = ways_around.join(", and ");
    Some(Hold {
        cause: format!("this node does not serve without its usage and settings: {causes}"),
        remedy: format!(
            "{} To give that data up instead, {ways_around}. Then start the node again.",
            remedies.join(" ")
        ),
    })
}

/// The hold of a node whose `directory` has a single node's data, while its peers have data of their own.
pub(super) fn of_single_node_data(directory: &Path) -> Hold {
    Hold {
        cause: format!("the data in {} {}, and the peers have their own", directory.display(), Cause::SingleNode),
        remedy: format!("This node sets it aside when it has joined them. {}", Cause::SingleNode.remedy()),
    }
}

/// The hold of a node without data, if its seeds may have a cluster. With `may_begin_alone`, silent seeds don't count.
pub(super) fn of_seeds(seeds: &SeedResponses, may_begin_alone: bool, has_certificate: bool) -> Option<Hold> {
    if !seeds.refusing.is_empty() {
        let credentials = if has_certificate { "valid certificates of one authority" } else { "the same secret" };
        return Some(Hold {
            cause: format!(
                "this node has no data, and the seeds that may have it refuse it: {}",
                list(&seeds.refusing)
            ),
            remedy: format!(
                "Give all nodes the same cluster name and {credentials}. If those seeds are of another cluster, remove them \
                 from `seeds`."
            ),
        });
    }

    let has_majority = seeds.silent.is_empty() || seeds.responding > seeds.silent.len();
    (!has_majority && !may_begin_alone).then(|| Hold {
        cause: format!("this node has no data, and waits for seeds that don't answer: {}", list(&seeds.silent)),
        remedy:
            "Start the nodes there, let their UDP port through, or correct `seeds` and its DNS names. To begin a new \
                 cluster without them, set `join_timeout` in [cluster]."
                .to_owned(),
    })
}

/// The hold of a node with a single node's data, if its seeds may have a cluster with data of its own.
pub(super) fn of_seeds_with_single_data(seeds: &SeedResponses, may_begin_alone: bool) -> Option<Hold> {
    let Hold { cause, remedy } = of_seeds(seeds, may_begin_alone, false)?;
    Some(Hold {
        cause: cause.replace("has no data", "has only the data of a node without a cluster"),
        remedy: format!("{remedy} {}", Cause::SingleNode.remedy()),
    })
}

/// The hold of a node without data, beside these `peers` that can't use their files. They would join its empty cluster.
pub(super) fn of_peers(peers: &[String]) -> Option<Hold> {
    (!peers.is_empty()).then(|| Hold {
        cause: format!("this node has no data, and the peers that have some can't use their files: {}", list(peers)),
        remedy: "Run `spillgate doctor` at those nodes, or read their logs. Both name the file and the remedy."
            .to_owned(),
    })
}

fn list(addresses: &[String]) -> String {
    let more = if addresses.len() > LISTED_MAX { ", ..." } else { "" };
    addresses[..addresses.len().min(LISTED_MAX)].join(", ") + more
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_held(responding: usize, silent: usize, refusing: usize, may_begin_alone: bool) -> bool {
        let addresses = |count| vec!["10.0.0.1:8471".to_owned(); count];
        let seeds = SeedResponses { responding, silent: addresses(silent), refusing: addresses(refusing) };
        of_seeds(&seeds, may_begin_alone, false).is_some()
    }

    #[test]
    fn a_node_without_data_needs_a_majority_of_its_seeds() {
        for (responding, silent, expected) in [(0, 0, false), (1, 0, false), (2, 1, false), (3, 3, true), (0, 1, true)]
        {
            assert_eq!(is_held(responding, silent, 0, false), expected, "{responding} against {silent}");
            assert!(!is_held(responding, silent, 0, true));
        }
    }

    #[test]
    fn one_refusing_seed_holds_a_node_in_spite_of_a_majority_and_a_timeout() {
        assert!(is_held(9, 0, 1, false) && is_held(9, 0, 1, true));
    }
}
