//! Lets tasks and connections wait for the daemon's shutdown.

use tokio::sync::watch;

/// Waits until `shutdown` is true. A dropped sender counts as a shutdown.
pub async fn wait_for_shutdown(shutdown: &mut watch::Receiver<bool>) {
    let _ = shutdown.wait_for(|s| *s).await;
}
