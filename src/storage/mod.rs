//! What a node keeps in its data directory.

mod legacy_limits;
pub mod records;
pub mod snapshot;

/// Checks that a file which names the cluster `owner` is of this node's cluster. `None` stands for a single node.
fn check_owner(owner: Option<&str>, own: Option<&str>) -> Result<(), String> {
    let named = || owner.map_or("no cluster".to_owned(), |name| format!("cluster {name:?}"));
    if owner == own { Ok(()) } else { Err(format!("they belong to {}", named())) }
}
