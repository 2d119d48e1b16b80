//! Logs a warning before this node's certificate expires, because peers reject an expired one.

use std::time::{Duration, SystemTime};

use spillgate_cluster::Validity;

const DAY: Duration = Duration::from_secs(24 * 3600);

/// The last warning, and the certificate that it was about.
#[derive(Default)]
pub(super) struct ExpiryWarnings {
    last_warning: Option<(SystemTime, Validity)>,
}

impl ExpiryWarnings {
    /// Logs a warning if one is due: daily from the renewal time on, and when the certificate expires. Call this
    /// regularly.
    pub(super) fn look(&mut self, validity: Validity, now: SystemTime) {
        if !self.is_due(validity, now) {
            return;
        }
        let until = httpdate::fmt_http_date(validity.end);
        if validity.end > now {
            tracing::warn!(until, "this node's certificate expires soon: renew it, or peers will refuse this node");
        } else {
            tracing::error!(until, "this node's certificate has expired: peers refuse new connections; renew it");
        }
    }

    fn is_due(&mut self, validity: Validity, now: SystemTime) -> bool {
        if now < validity.renewal_due() || self.has_warned(validity, now) {
            return false;
        }
        self.last_warning = Some((now, validity));
        true
    }

    /// Whether the same warning about this certificate was logged within the last day.
    fn has_warned(&self, validity: Validity, now: SystemTime) -> bool {
        let Some((at, of)) = self.last_warning else { return false };
        of == validity && now.duration_since(at).is_ok_and(|since| since < DAY) && (at < of.end) == (now < of.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3600);

    /// The hours before the certificate's end at which warnings are due, if the certificate is valid for `life` days.
    fn warning_hours(life: u32) -> Vec<i64> {
        let start = SystemTime::UNIX_EPOCH;
        let validity = Validity { start, end: start + life * DAY };
        let mut warnings = ExpiryWarnings::default();
        let hours = i64::from(life) * 24;
        let looks = (0..hours + 30).map(|hour| (hours - hour, start + u32::try_from(hour).unwrap() * HOUR));
        looks.filter(|(_, now)| warnings.is_due(validity, *now)).map(|(left, _)| left).collect()
    }

    #[test]
    fn warnings_are_due_daily_from_a_week_before_the_end_and_at_the_end() {
        assert_eq!(warning_hours(90), [168, 144, 120, 96, 72, 48, 24, 0, -24]);
        assert_eq!(warning_hours(2), [12, 0, -24]);
    }

    #[test]
    fn a_new_certificate_has_its_own_warnings() {
        let start = SystemTime::UNIX_EPOCH;
        let now = start + 89 * DAY;
        let mut warnings = ExpiryWarnings::default();
        assert!(warnings.is_due(Validity { start, end: start + 90 * DAY }, now));
        assert!(!warnings.is_due(Validity { start, end: start + 180 * DAY }, now));
        assert!(warnings.is_due(Validity { start, end: start + 91 * DAY }, now + HOUR));
    }
}
