//! Measures by how much the nodes have exceeded a limit.

use spillgate::cli::demo::measure::Sample;

/// The smallest overshoot, in tokens, that is consistent with these responses.
///
/// A token was granted at some moment between its request and its response, on the same clock. So it certainly belongs
/// to every time span that contains both, even if a busy machine delayed one of the messages. Spans that contain only
/// one of them don't count it. If a span has more tokens than `burst + rate * span`, the limit was certainly exceeded.
/// The count needs no allowance for errors of measurement.
pub fn certain_overshoot(responses: &[Sample], rate: f64, burst: f64) -> f64 {
    let mut granted: Vec<(f64, f64)> = responses
        .iter()
        .filter(|response| response.allowed)
        .map(|response| (response.sent.as_secs_f64(), response.answered.as_secs_f64()))
        .collect();
    let mut begins: Vec<f64> = granted.iter().map(|(sent, _)| *sent).collect();
    begins.sort_by(f64::total_cmp);
    granted.sort_by(|a, b| a.1.total_cmp(&b.1));
    // for each start s of a span: tokens requested since s and answered so far, less the refill before s
    let mut since: Vec<f64> = begins.iter().map(|begin| rate * begin).collect();
    let mut worst: f64 = 0.0;
    for (sent, answered) in granted {
        let later = begins.partition_point(|begin| *begin <= sent);
        since[..later].iter_mut().for_each(|tokens| *tokens += 1.0);
        let most = since[..later].iter().copied().fold(f64::MIN, f64::max);
        worst = worst.max(most - rate * answered - burst);
    }
    worst
}
