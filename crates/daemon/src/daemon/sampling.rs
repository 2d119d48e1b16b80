//! Records what the limits grant and deny, and tells the peers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use spillgate_cluster::NOTICE_BYTES_MAX;
use spillgate_core::decision::Reason;
use spillgate_core::node::Tally;
use tokio::sync::watch;
use tokio::time::sleep;

use super::control::DaemonControl;
use crate::control::{Configuration as _, Inspection as _};
use crate::driver::{Counts, Driver};
use crate::journal::name_of_rule;
use crate::shutdown::wait_for_shutdown;
use crate::telemetry::history::{INTERVAL, Rates, Report};

/// Reports each interval after its end, until stopped.
pub(super) async fn run(driver: Driver, control: Arc<DaemonControl>, mut stopped: watch::Receiver<bool>) {
    let length = INTERVAL.as_nanos() as u64;
    let me = driver.node().replica().node.clone();
    // requests may have come before this task has started
    let mut before = (driver.now(), HashMap::new());
    let mut next = (before.0.wall / length + 1) * length;
    let mut was_empty = false;

    loop {
        tokio::select! {
            () = sleep(Duration::from_nanos(next.saturating_sub(driver.now().wall).min(2 * length))) => {}
            () = wait_for_shutdown(&mut stopped) => return,
        }

        let after = (driver.now(), tallies(&driver, &control).await);
        // in whole intervals, so that a rate times their length is the number of requests, also in the node's first
        let intervals = ((after.0.at.since(before.0.at).0 + length / 2) / length).max(1);
        let passed = Duration::from_nanos(intervals * length);
        let rates = |(name, tally): (&String, &Tally)| {
            let before = before.1.get(name).copied().unwrap_or_default();
            (name.clone(), Rates::between(&before, tally, passed))
        };
        // rounded to the nearest start of an interval, because timers and the clock may differ by a millisecond
        let ended = ((after.0.wall + length / 2) / length).saturating_sub(1);
        let report = Report::new(ended, after.1.iter().map(rates));

        let is_repeated = std::mem::replace(&mut was_empty, report.is_empty()) && report.is_empty();
        if let Some(cluster) = control.cluster()
            && !is_repeated
        {
            cluster.set_notice(report.encode(NOTICE_BYTES_MAX));
        }
        control.history().add_own_report(&me, &report);
        before = after;
        next = (ended + 2) * length;
    }
}

/// The counts of each limit. What a rule's `deny` has denied counts as banned, under a name of its own.
async fn tallies(driver: &Driver, control: &DaemonControl) -> Counts {
    let mut tallies = driver.final_counts().await;
    for (name, rule) in &control.gateways().rules {
        let listed = control.journal.rules.of(name, rule).listed;
        tallies.entry(name_of_rule(name)).or_default().denied[Reason::Banned as usize] = listed.denied;
    }
    tallies
}
