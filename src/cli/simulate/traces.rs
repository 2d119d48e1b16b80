//! Reads the logs that scenarios name as their traces.

use indicatif::ProgressBar;
use spillgate_readers::log::{Field, LogArgs, Options, Reader};
use spillgate_sim::scenario::{RecordedRequest, TraceFile};
use spillgate_text::note;

/// Returns the requests of a log. A row of a table that can't be read is an error. In other logs, it is skipped.
pub(super) fn read(trace: TraceFile<'_>, args: &LogArgs) -> Result<Vec<RecordedRequest>, String> {
    let args = &LogArgs { time_unit: trace.time_unit.or(args.time_unit), ..args.clone() };
    // the limit may have secret keys
    let mut reader = Reader::new(Options { args, headers: &[], has_secrets: true, is_trace: true });
    let mut requests = Vec::new();
    let read = reader.read(trace.path, &ProgressBar::hidden(), &mut |request| {
        let key = request.key()?.into_owned();
        let node = request.get(Field::Node).map(str::to_owned);
        if request.cost != Some(0) {
            requests.push(RecordedRequest { at: request.time, key, cost: request.cost.unwrap_or(1), node });
        }
        Ok(())
    });
    read.and_then(|()| reader.require_usable()).map_err(|error| format!("{error:#}").replace('\n', ": "))?;
    if reader.has_table
        && let Some(error) = reader.first_skipped()
    {
        return Err(error.to_owned());
    }
    let notes = [reader.skipped_note(), reader.unit_note(), reader.key_note.take()];
    notes.into_iter().flatten().for_each(|text| note(&text));
    Ok(requests)
}
