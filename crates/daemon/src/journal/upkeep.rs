//! The work of every second for an operator: keeps the journal, logs its denials, and ends switches and
//! recordings in time.

use std::sync::Arc;
use std::time::Duration;

use spillgate_core::time::Now;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

use super::{Journal, Keeper};
use crate::control::Control;
use crate::shutdown::wait_for_shutdown;

/// Runs until stopped.
pub async fn run(keeper: Keeper, control: Arc<dyn Control>, logs_denials: bool, mut stopped: watch::Receiver<bool>) {
    let Keeper { driver, journal, .. } = &keeper;
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    for second in 1_u64.. {
        let is_stopping = tokio::select! {
            _ = ticks.tick() => false,
            () = wait_for_shutdown(&mut stopped) => true,
        };

        let now = driver.now();
        keeper.record_automatic_bans();
        keeper.mask_journal();
        if logs_denials {
            log_denials(journal, is_stopping, now);
        }
        journal.end_second(second, now);
        driver.recorder().expire(now.at);
        if is_stopping {
            return;
        }

        let end_minute = {
            let driver = driver.clone();
            move || driver.node().table().end_minute_if_due(driver.now().at)
        };
        if let Err(error) = tokio::task::spawn_blocking(end_minute).await {
            tracing::error!(%error, "the old counts of the busiest keys could not be dropped");
        }

        let switches = driver.node().table().switched_off();
        if switches.iter().any(|off| off.until.is_some_and(|until| until <= now.wall_millis())) {
            let control = control.clone();
            if let Err(error) = tokio::task::spawn_blocking(move || control.follow_switches()).await {
                tracing::error!(%error, "a limit could not be switched on");
            }
        }
    }
}

/// The fields that a client chooses come last, so that a filter can rely on the start of a line.
fn log_denials(journal: &Journal, is_stopping: bool, now: Now) {
    let omitted = journal.denials.take_omitted(is_stopping, now);
    if omitted > 0 {
        tracing::info!(count = omitted, "further denials were not logged");
    }

    for row in journal.denials.take_unlogged(is_stopping, now) {
        tracing::info!(
            address = row.address,
            dry_run = row.dry_run,
            reason = row.reason,
            limit = row.limit,
            count = row.count,
            key = row.key,
            method = row.method,
            path = row.path,
            "requests were denied"
        );
    }
}
