//! Sorts the checks of a log by time, in bounded memory: sorted runs go to temporary files, and are merged.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Seek as _, Write as _};

use spillgate_core::time::Nanos;
use spillgate_recording::Action;

/// How many checks are kept in memory, at 48 bytes each.
pub(super) const RUN_CHECKS: usize = 1 << 20;
pub(super) const FAILURE: &str = "cannot sort the requests in a temporary file; TMPDIR sets its directory";

/// One check of a request. Names are replaced by their indices.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LoggedCheck {
    pub time: Nanos,
    pub limit: u32,
    pub key: u32,
    pub cost: u64,
    pub plan: Option<u16>,
    pub node: Option<u16>,
    /// An index into the limit's `reserve`.
    pub priority: Option<u8>,
    /// Whether the next check belongs to the same batch, which takes tokens from all its limits or from none.
    pub continues: bool,
    pub takes: Takes,
    /// Only a saved recording has other actions than checks.
    pub action: Action,
    /// See [`spillgate_recording::Request::stranded`].
    pub stranded: u32,
}

/// When a check takes its tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Takes {
    #[default]
    AtOnce,
    /// The check's entry has the `status` of the response.
    AfterResponse,
    /// The check's entry has another `status`. The request is still denied if its key lacks the cost.
    Never,
}

impl Takes {
    const ALL: [Self; 3] = [Self::AtOnce, Self::AfterResponse, Self::Never];
}

impl LoggedCheck {
    fn to_bytes(self) -> [[u8; 4]; 11] {
        let optional = |index: Option<u16>| index.map_or(u32::MAX, u32::from);
        let Self { time: Nanos(time), limit, key, cost, plan, node, priority, continues, takes, action, stranded } =
            self;
        let rest =
            u32::from_le_bytes([continues.into(), priority.is_some().into(), priority.unwrap_or(0), takes as u8]);
        let [high, low] = [(time >> 32) as u32, time as u32];
        let [cost_high, cost_low] = [(cost >> 32) as u32, cost as u32];
        [high, low, limit, key, cost_high, cost_low, optional(plan), optional(node), rest, action as u32, stranded]
            .map(u32::to_le_bytes)
    }

    fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut bytes = [[0; 4]; 11];
        from.read_exact(bytes.as_flattened_mut())?;
        let [high, low, limit, key, cost_high, cost_low, plan, node, rest, action, stranded] =
            bytes.map(u32::from_le_bytes);
        let [continues, has_priority, priority, takes] = rest.to_le_bytes();
        let time = Nanos(u64::from(high) << 32 | u64::from(low));
        Ok(Self {
            time,
            limit,
            key,
            cost: u64::from(cost_high) << 32 | u64::from(cost_low),
            plan: plan.try_into().ok(),
            node: node.try_into().ok(),
            priority: (has_priority != 0).then_some(priority),
            continues: continues != 0,
            takes: Takes::ALL.get(usize::from(takes)).copied().unwrap_or_default(),
            action: Action::ALL.get(action as usize).copied().unwrap_or_default(),
            stranded,
        })
    }
}

/// Checks in the order of time. Those with the same time keep the order in which they were added.
pub(super) struct SortedChecks {
    run_checks: usize,
    /// Each has `run_checks` checks.
    files: Vec<File>,
    latest: Vec<LoggedCheck>,
    /// The first error in writing a file. [`Self::for_each`] returns it.
    error: Option<io::Error>,
}

impl SortedChecks {
    pub const fn new(run_checks: usize) -> Self {
        Self { run_checks, files: Vec::new(), latest: Vec::new(), error: None }
    }

    pub const fn len(&self) -> u64 {
        (self.files.len() * self.run_checks + self.latest.len()) as u64
    }

    pub fn push(&mut self, check: LoggedCheck) {
        if self.latest.len() == self.run_checks {
            self.error = self.error.take().or_else(|| self.write_run().err());
            self.latest.clear();
        }
        self.latest.push(check);
    }

    fn write_run(&mut self) -> io::Result<()> {
        self.latest.sort_by_key(|check| check.time);
        let mut file = BufWriter::new(tempfile::tempfile()?);
        for check in &self.latest {
            file.write_all(check.to_bytes().as_flattened())?;
        }
        self.files.push(file.into_inner()?);
        Ok(())
    }

    pub fn for_each(&mut self, mut take: impl FnMut(LoggedCheck)) -> io::Result<()> {
        if let Some(error) = self.error.take() {
            return Err(error);
        }
        self.latest.sort_by_key(|check| check.time);
        let mut runs: Vec<Box<dyn Iterator<Item = io::Result<LoggedCheck>> + '_>> = Vec::new();
        for file in &mut self.files {
            file.rewind()?;
            let mut file = BufReader::new(file);
            runs.push(Box::new((0..self.run_checks).map(move |_| LoggedCheck::read(&mut file))));
        }
        runs.push(Box::new(self.latest.iter().copied().map(Ok)));
        let mut heads = runs.iter_mut().filter_map(Iterator::next).collect::<io::Result<Vec<_>>>()?;
        let mut order: BinaryHeap<_> = heads.iter().enumerate().map(|(run, head)| Reverse((head.time, run))).collect();
        while let Some(Reverse((_, run))) = order.pop() {
            take(heads[run]);
            if let Some(next) = runs[run].next() {
                heads[run] = next?;
                order.push(Reverse((heads[run].time, run)));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn runs_in_files_give_the_order_of_a_stable_sort(
            rows in proptest::collection::vec((0..5_u64, any::<(u32, Option<u16>, Option<u8>, bool)>()), 0..40),
            run_checks in 1..20_usize,
        ) {
            let check = |(time, (key, plan, priority, continues))| {
                LoggedCheck { time: Nanos::from_secs(3 * time), limit: 1, key, cost: 2 << 35 | time, plan, node: Some(3), priority, continues, takes: Takes::ALL[time as usize % 3], action: Action::ALL[key as usize % Action::ALL.len()], stranded: !key }
            };
            let mut expected: Vec<_> = rows.into_iter().map(check).collect();
            let mut sorted = SortedChecks::new(run_checks);
            expected.iter().for_each(|check| sorted.push(*check));
            expected.sort_by_key(|check| check.time);
            for _ in 0..2 {
                let mut all = Vec::new();
                sorted.for_each(|check| all.push(check)).unwrap();
                prop_assert_eq!(&all, &expected);
            }
        }
    }
}
