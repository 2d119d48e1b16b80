//! All metrics with their names and help texts.
//!
//! The histogram of convergence times lives as long as the process, and the driver counts how long decisions take.
//! Everything else is read from the node for each scrape and rendered by a new recorder, so that removed limits and
//! peers disappear from the output.

mod limits;
mod node;
mod sample;

use std::fmt::Write as _;

use metrics::{Histogram, describe_gauge, describe_histogram, gauge, histogram, with_local_recorder};
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use spillgate_diagnosis::Check;

use crate::driver::Durations;

pub use self::sample::{DiskSample, Sample, Written};

const CONVERGENCE: &str = "spillgate_gossip_convergence_seconds";
const CONVERGENCE_BUCKETS: [f64; 13] = [0.001, 0.002_5, 0.005, 0.01, 0.015, 0.02, 0.03, 0.05, 0.1, 0.2, 0.5, 1.0, 5.0];

/// The daemon's metrics.
pub struct Metrics {
    handle: PrometheusHandle,
    convergence: Histogram,
}

impl Default for Metrics {
    fn default() -> Self {
        let builder = PrometheusBuilder::new()
            .set_buckets_for_metric(Matcher::Full(CONVERGENCE.to_owned()), &CONVERGENCE_BUCKETS)
            .expect("the list of buckets is not empty");
        let lasting = builder.build_recorder();
        let handle = lasting.handle();
        let convergence = with_local_recorder(&lasting, || {
            describe_histogram!(CONVERGENCE, "Time until all peers have confirmed what this node granted");
            histogram!(CONVERGENCE)
        });
        Self { handle, convergence }
    }
}

impl Metrics {
    /// The histogram of convergence times: how many seconds pass from telling the peers of new grants until all have
    /// confirmed them.
    pub const fn convergence(&self) -> &Histogram {
        &self.convergence
    }

    /// Merges new samples into the histograms. Call this every few seconds.
    pub fn upkeep(&self) {
        self.handle.run_upkeep();
    }

    /// Renders all metrics in the text format of Prometheus.
    #[must_use]
    pub fn render(&self, sample: &Sample<'_>) -> String {
        let now = PrometheusBuilder::new().build_recorder();
        with_local_recorder(&now, || {
            limits::record(sample);
            node::record(sample);
        });
        let mut text = now.handle().render();
        text.push_str(&self.handle.render());
        durations(sample.durations, &mut text);
        text
    }
}

/// Renders the number of findings of each check.
pub(crate) fn findings(checks: &[Check]) -> String {
    let recorder = PrometheusBuilder::new().build_recorder();
    with_local_recorder(&recorder, || {
        describe_gauge!("spillgate_findings", "What spillgate doctor finds at this node, by check");
        for check in checks {
            gauge!("spillgate_findings", "check" => check.name).increment(check.findings.len() as f64);
        }
    });
    recorder.handle().render()
}

/// Writes the histogram of decision times. The driver fills it, and a recorder can't import a finished histogram.
fn durations(durations: &Durations, text: &mut String) {
    const NAME: &str = "spillgate_check_duration_seconds";
    let (within, all) = durations.within();
    let steps = within.iter().map(|(longest, n)| (longest.as_secs_f64().to_string(), *n));
    let _ = writeln!(text, "# HELP {NAME} Time to decide a check, not counting waits and the network");
    let _ = writeln!(text, "# TYPE {NAME} histogram");
    for (longest, n) in steps.chain([("+Inf".to_owned(), all)]) {
        let _ = writeln!(text, "{NAME}_bucket{{le=\"{longest}\"}} {n}");
    }
    let _ = writeln!(text, "{NAME}_sum {}\n{NAME}_count {all}\n", durations.total().as_secs_f64());
}
