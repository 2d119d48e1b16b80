//! The response from which `spillgate tune` collects a recording.

use serde::{Deserialize, Serialize};
use spillgate_recording::{RecordedPart, RecordedRule};
use utoipa::ToSchema;

use super::journal::Coverage;

/// The requests of a limit since the last poll. The objects in it are for `spillgate tune`, and may change in any version.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Recording {
    /// Whether the limit is one that requests define.
    pub inline: bool,
    /// Whether the limit is switched off.
    pub off: bool,
    /// The limit's own rule.
    #[schema(value_type = Object)]
    pub rule: RecordedRule,
    /// The rules of its plans.
    #[schema(value_type = Vec<Object>)]
    pub plans: Vec<RecordedRule>,
    /// The names of the plans that have the limit's rate, because they set none.
    pub plans_without_rate: Vec<String>,
    /// The requests of each of the `nodes`.
    #[schema(value_type = Vec<Object>)]
    pub parts: Vec<RecordedPart>,
    #[serde(flatten)]
    pub coverage: Coverage,
}
