//! Tells systemd when the node is ready, why it is not, and when it stops (`Type=notify`). Does nothing without systemd.

use std::sync::Arc;
use std::time::Duration;

use sd_notify::NotifyState;
use tokio::time::sleep;

use super::control::DaemonControl;
use crate::control::{Lifecycle as _, Readiness};

/// How often to check whether the node is ready.
const POLL_EVERY: Duration = Duration::from_millis(20);

/// Tells systemd that the node is ready, once it is.
pub(super) async fn tell_ready(control: Arc<DaemonControl>) {
    while control.readiness() == Readiness::Joining {
        sleep(POLL_EVERY).await;
    }
    tell(NotifyState::Ready);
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
