//! Tells systemd when the node is ready, why it is not, and when it stops (`Type=notify`). Does nothing without systemd.

use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::sync::watch;
use tokio::time::sleep;

use super::control::DaemonControl;
use crate::api::{Lifecycle as _, Readiness};
use crate::shutdown::wait_for_shutdown;

/// How often to check whether the node is ready.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Tells systemd that the node is ready, once it is, unless the node is stopped first.
pub(super) async fn tell_ready(control: Arc<DaemonControl>, mut stopped: watch::Receiver<bool>) {
    let joined = async {
        while control.readiness() == Readiness::Joining {
            sleep(POLL_EVERY).await;
        }
    };
    tokio::select! {
        () = joined => tell(NotifyState::Ready),
        () = wait_for_shutdown(&mut stopped) => {}
    }
}

/// Tells systemd that the node is stopping.
pub(super) fn tell_stopping() {
    tell(NotifyState::Stopping);
}

/// Sets the line that `systemctl status` shows. An empty `text` removes it.
pub(super) fn tell_status(text: &str) {
    // a line break would begin another message
    tell(NotifyState::Status(&text.replace('\n', " ")));
}

fn tell(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot tell systemd the node's state");
    }
}
