//! Whether the webhooks get their events.

use spillgate_responses::WebhookHealth;
use spillgate_text::escaped;

use super::{Check, Finding, one_line};

/// An event has waited too long after this time. That is more than the turns of all nodes.
const WAIT_MS_MAX: u64 = 60_000;

/// It has nothing to show for a node without webhooks.
pub(super) fn check(webhooks: &[WebhookHealth]) -> Check {
    let mut findings = Vec::new();
    for WebhookHealth { webhook, queued, oldest_ms, lost, error, .. } in webhooks {
        let name = escaped(webhook);
        if *queued > 0 && (error.is_some() || *oldest_ms > WAIT_MS_MAX) {
            let cause = error.as_deref().map_or_else(|| "it is too slow".to_owned(), one_line);
            findings.push(Finding::new(
                format!("events wait for the webhook {name}, {queued} at this node: {cause}"),
                "Repair the receiver, and try it with `spillgate webhook test`. The node tries each event for three days.",
            ));
        }
        if *lost > 0 {
            findings.push(Finding::new(
                format!("this node has dropped events for the webhook {name}, {lost} since its start"),
                "The log says why. `spillgate usage export --min-percent` and `spillgate ban list` show the present state.",
            ));
        }
    }
    Check::new("webhooks", if webhooks.is_empty() { "" } else { "no event is overdue" }, findings)
}
