//! Reads the metrics of a daemon as Prometheus does, and checks their format.

use std::collections::{BTreeMap, BTreeSet};

use super::daemon::Daemon;

/// The value of a sample, given by name and labels, or 0 if it does not exist.
pub async fn sample(daemon: &Daemon, name: &str) -> f64 {
    Scraped::of(daemon).await.samples.get(name).copied().unwrap_or_default()
}

/// The scraped metrics.
pub struct Scraped {
    pub text: String,
    /// The type of each metric.
    pub types: BTreeMap<String, String>,
    pub samples: BTreeMap<String, f64>,
}

impl Scraped {
    pub async fn of(daemon: &Daemon) -> Self {
        let response = daemon.get_raw("/metrics").await;
        assert_eq!(response.status, 200);
        assert_eq!(response.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
        Self::parse(response.text())
    }

    /// Parses the text format and checks its rules: each metric has one TYPE before its samples, no sample is there
    /// twice, and every value is a number.
    pub fn parse(text: &str) -> Self {
        assert!(text.ends_with('\n'));
        let mut scraped = Self { text: text.to_owned(), types: BTreeMap::new(), samples: BTreeMap::new() };
        let mut helped = BTreeSet::new();
        for line in text.lines().filter(|l| !l.is_empty()) {
            if let Some(rest) = line.strip_prefix("# HELP ") {
                let (name, help) = rest.split_once(' ').expect("a help text");
                assert!(!help.is_empty() && helped.insert(name.to_owned()), "{line}");
            } else if let Some(rest) = line.strip_prefix("# TYPE ") {
                let (name, kind) = rest.split_once(' ').expect("a type");
                assert!(["counter", "gauge", "histogram"].contains(&kind), "{line}");
                assert!(scraped.types.insert(name.to_owned(), kind.to_owned()).is_none(), "twice: {line}");
                assert_eq!(kind == "counter", name.ends_with("_total"), "{line}");
            } else {
                let (sample, value) = line.rsplit_once(' ').expect("a value");
                let metric = scraped.metric_of(sample);
                assert!(scraped.types.contains_key(&metric), "{line} has no type before it");
                let value = value.parse().unwrap_or_else(|e| panic!("{line}: {e}"));
                assert!(scraped.samples.insert(sample.to_owned(), value).is_none(), "twice: {line}");
            }
        }
        let untold: Vec<_> = scraped.types.keys().filter(|name| !helped.contains(*name)).collect();
        assert!(untold.is_empty(), "without help: {untold:?}");
        scraped
    }

    /// The metric of a sample. A histogram has three kinds of samples.
    pub fn metric_of(&self, sample: &str) -> String {
        let name = sample.split('{').next().unwrap_or_default();
        let base = ["_bucket", "_sum", "_count"].iter().find_map(|suffix| name.strip_suffix(suffix));
        let histogram = base.filter(|base| self.types.get(*base).is_some_and(|kind| kind == "histogram"));
        histogram.unwrap_or(name).to_owned()
    }

    pub fn value(&self, sample: &str) -> f64 {
        *self.samples.get(sample).unwrap_or_else(|| panic!("{sample} is not in\n{}", self.text))
    }

    /// The names of a metric's labels.
    pub fn labels(&self, metric: &str) -> BTreeSet<&str> {
        let samples = self.samples.keys().filter(|sample| self.metric_of(sample) == metric);
        let labels = samples.filter_map(|sample| sample.split_once('{')).map(|(_, rest)| rest.trim_end_matches('}'));
        labels.flat_map(|l| l.split(',')).filter_map(|label| label.split_once('=')).map(|(name, _)| name).collect()
    }

    /// Checks that the buckets of a histogram grow up to its count, and returns the count.
    pub fn assert_histogram(&self, metric: &str) -> f64 {
        let prefix = format!("{metric}_bucket{{le=\"");
        let buckets = self.samples.iter().filter_map(|(sample, value)| {
            let bound = sample.strip_prefix(&prefix)?.strip_suffix("\"}")?;
            Some((bound.replace("+Inf", "inf").parse::<f64>().unwrap(), *value))
        });
        let mut buckets: Vec<(f64, f64)> = buckets.collect();
        buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
        assert!(buckets.len() > 5 && buckets.is_sorted_by_key(|b| b.1), "{metric}: {buckets:?}");
        let count = self.value(&format!("{metric}_count"));
        assert_eq!(buckets.last(), Some(&(f64::INFINITY, count)), "{metric}");
        assert_eq!(self.value(&format!("{metric}_sum")) > 0.0, count > 0.0, "{metric}");
        count
    }
}
