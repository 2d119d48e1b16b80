//! Reads the configuration, the certificates, the tokens and the lists of networks again on SIGHUP, and when their files change.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use tokio::signal::unix::Signal;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::certificate::ExpiryWarnings;
use super::control::DaemonControl;
use super::file_watcher::{FileWatcher, QUIET};
use super::live_config::Cause;
use crate::shutdown::wait_for_shutdown;

/// The longest wait for [`QUIET`]. Otherwise a list that grows all the time would keep every file from being read.
const QUIET_AWAITED: Duration = Duration::from_secs(1);
/// How often certificates, tokens and lists are read without a change. Changes on network file systems are not always noticed.
const CERTIFICATE_EVERY: Duration = Duration::from_secs(3600);

/// Reloads on SIGHUP and after changes, until stopped. The files are watched from this call on.
pub(super) fn watch(
    control: Arc<DaemonControl>,
    hangup: Signal,
    stopped: watch::Receiver<bool>,
) -> impl Future<Output = ()> {
    let (changed, changes) = mpsc::channel(1);
    let watcher = FileWatcher::new(&control.files(), changed.clone());
    reload_on(hangup, changes, changed, watcher, control, stopped)
}

async fn reload_on(
    mut hangup: Signal,
    mut changes: mpsc::Receiver<()>,
    changed: mpsc::Sender<()>,
    mut watcher: FileWatcher,
    control: Arc<DaemonControl>,
    mut stopped: watch::Receiver<bool>,
) {
    let mut certificate = tokio::time::interval(CERTIFICATE_EVERY);
    let reloading = async {
        let mut warnings = ExpiryWarnings::default();
        loop {
            tokio::select! {
                _ = hangup.recv() => reload(&control, Cause::Request).await,
                Some(()) = changes.recv() => {
                    wait_for_quiet(&mut changes, &control).await;
                    // the links may lead to other files now
                    drop(watcher);
                    watcher = FileWatcher::new(&control.files(), changed.clone());
                    reload(&control, Cause::ChangedFile).await;
                }
                _ = certificate.tick() => look_at_certificate(&control, &mut warnings).await,
            }

            // the configuration names new files, which may change before they are watched
            if !watcher.covers(&control.files()) {
                let _ = changed.try_send(());
            }
        }
    };

    // this also ends a reload that waits for a file on a network that is gone
    tokio::select! {
        () = reloading => {}
        () = wait_for_shutdown(&mut stopped) => {}
    }
}

async fn wait_for_quiet(changes: &mut mpsc::Receiver<()>, control: &DaemonControl) {
    let quiet = async { while timeout(QUIET, changes.recv()).await.is_ok_and(|change| change.is_some()) {} };
    let _ = timeout(QUIET_AWAITED, quiet).await;

    // the beginning of a configuration may be a valid one, with fewer limits
    while control.is_configuration_changing() {
        sleep(QUIET).await;
    }
}

async fn look_at_certificate(control: &Arc<DaemonControl>, warnings: &mut ExpiryWarnings) {
    let reader = control.clone();
    let renew = move || (reader.renew_certificate(), reader.renew_access(), reader.renew_lists());
    if let Err(error) = tokio::task::spawn_blocking(renew).await {
        tracing::error!(%error, "checking the certificate failed");
    }
    if let Some(validity) = control.certificate_validity() {
        warnings.look(validity, SystemTime::now());
    }
}

async fn reload(control: &Arc<DaemonControl>, cause: Cause) {
    let control = control.clone();
    let why = if cause == Cause::Request { "SIGHUP" } else { "its file changed" };

    // a panic in a reload is a bug, but no reason to stop the daemon
    match tokio::task::spawn_blocking(move || control.reload_for(cause)).await {
        Ok(Ok(report)) => tracing::info!(why, report, "configuration reloaded"),
        Ok(Err(error)) => tracing::error!(why, error, "the new configuration is bad, the old one stays"),
        Err(error) => tracing::error!(why, %error, "reloading failed"),
    }
}
