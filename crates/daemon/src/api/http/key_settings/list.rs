//! Changes of many keys under one limit. A list repeats what has not changed, so it keeps more than a patch does.

use spillgate_core::internals::key_changes::{KeyChange, Prepared};
use spillgate_core::internals::records::Record;
use spillgate_core::limit::Limit;
use spillgate_responses::{KeySettings, KeysSet, Warning};

use super::{Known, prepare, review};
use crate::api::Api;
use crate::api::problem::Problem;
use crate::api::request::{invalid, shorten};

/// The settings that are not among those to `keep`.
pub(in crate::api::http) fn fields_besides(keep: &[String]) -> Result<Vec<&'static str>, Problem> {
    let all = KeySettings::NAMES;
    if let Some(unknown) = keep.iter().find(|field| !all.contains(&field.as_str())) {
        return Err(invalid(format!("keep has {:?}, which is none of {}", shorten(unknown), all.join(", "))));
    }

    Ok(all.into_iter().filter(|field| keep.iter().all(|kept| kept != field)).collect())
}

/// New settings for many keys.
pub(in crate::api::http) struct ListChange<'l> {
    pub limit: &'l Limit,
    pub changes: Vec<KeyChange>,
    /// The settings that the items set or remove. The keys keep the others. `None` stands for all.
    pub fields: Option<Vec<&'static str>>,
    /// Whether an item without settings is no error.
    pub removes_empty: bool,
}

/// What [`ListChange::review`] has found.
#[derive(Default)]
struct Reviewed {
    warnings: Vec<Warning>,
    /// How many items without settings remove some settings of their keys, but not all.
    trimmed: usize,
    /// See [`KeysSet::temporary`].
    temporary: Vec<String>,
    /// The first change that would cost its key a plan or rows, with its index. An invalid change is reported before it.
    loss: Option<(Problem, usize)>,
}

impl ListChange<'_> {
    /// Checks the changes, and returns their records and what they would do. `of_item` adds the index of a change to its
    /// error.
    pub fn prepare(
        mut self,
        api: &Api,
        of_item: impl Fn(Problem, usize) -> Problem,
    ) -> Result<(Vec<Record>, KeysSet), Problem> {
        let Reviewed { warnings, trimmed, temporary, loss } = self.review(api);

        let prepared = prepare(api, self.limit.rule().limit(), &self.changes, self.removes_empty, api.driver.now());
        let Prepared { records, set, new, removed, room } = prepared.map_err(|(problem, index)| match index {
            Some(index) => of_item(problem, index),
            None => problem,
        })?;
        if let Some((problem, index)) = loss {
            return Err(of_item(problem, index));
        }

        Ok((
            records,
            KeysSet { set, new, room, persistent: None, removed: Some(removed + trimmed), temporary, warnings },
        ))
    }

    /// Completes the changes with what their keys keep, and compares them with the settings that those have.
    fn review(&mut self, api: &Api) -> Reviewed {
        let limit = self.limit;
        let has_old_peer = api.driver.has_peer_without_customers();
        let mut all = Reviewed::default();

        for (index, change) in self.changes.iter_mut().enumerate() {
            let known = Known::of(api, limit.rule().limit(), &change.key);
            let was_empty = change.is_empty();
            let names_expiry = change.expires_at.is_some();

            if let Some(fields) = &self.fields {
                change.named = Some(known.patch_from_list(change, fields.iter().copied()));
                let differs = change.settings != known.settings || change.expires_at != known.ends;
                all.trimmed += usize::from(was_empty && !change.is_empty() && differs);
            }

            let mut is_temporary = !names_expiry && change.expires_at.is_some();
            if change.scheduled.is_none() && known.has_rate_of(&change.settings) {
                change.scheduled = known.scheduled_after(change);
                is_temporary |= change.scheduled.is_some();
            }
            let saved = if names_expiry || has_old_peer { Ok(()) } else { known.save_calendar_from_expiry(change) };
            all.temporary.extend(is_temporary.then(|| change.key.clone()));

            let warnings = review::warnings(api, limit, &known, change);
            for warning in warnings.into_iter().chain(review::dropped_calendar(limit, &known, change)) {
                Warning { index: Some(index), items: Some(1), ..warning }.add_to(&mut all.warnings);
            }
            if all.loss.is_none() {
                let checked = saved.and_then(|()| review::reject_loss(limit, &known, change, false));
                let checked = checked.and_then(|()| review::reject_for_old_peer(&known, change, || has_old_peer));
                all.loss = checked.err().map(|loss| (loss, index));
            }
        }
        all
    }
}
