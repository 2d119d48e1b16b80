//! Counts the requests of a shard for each limit.

/// The counts of one limit.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Tally {
    /// Requests allowed.
    pub allowed: u64,
    /// Tokens granted to them.
    pub granted: u64,
    /// Requests denied, by [`crate::decision::Reason`] in the order of `Reason::ALL`.
    pub denied: [u64; 4],
    /// Requests that a dry run would have denied.
    pub would_deny: u64,
    /// The deepest debt observed, in tokens beyond the limit.
    pub overshoot: f64,
    /// Keys in the table; only filled in by `Node::tallies`.
    pub keys: u64,
}

/// A tally for each limit. Allowed requests of the most recent limit are counted in separate fields, so that a check
/// writes fewer cache lines. With several threads, each line written is expensive.
#[derive(Debug)]
#[repr(C)]
pub struct Tallies {
    allowed: u64,
    granted: u64,
    /// The limit that `allowed` and `granted` belong to.
    of: u16,
    all: Vec<Tally>,
}

impl Tallies {
    pub(super) fn new(limits: usize) -> Self {
        Self { allowed: 0, granted: 0, of: 0, all: vec![Tally::default(); limits] }
    }

    pub(super) fn resize(&mut self, limits: usize) {
        self.all.resize(limits, Tally::default());
    }

    /// Counts an allowed request for `cost` tokens under the limit `of`.
    #[inline(always)]
    pub fn allow(&mut self, of: u16, cost: u64) {
        if of != self.of {
            self.sum_up();
            self.of = of;
        }
        self.allowed += 1;
        self.granted = self.granted.saturating_add(cost);
    }

    /// The counts of one limit.
    pub fn get_mut(&mut self, of: u16) -> Option<&mut Tally> {
        self.sum_up();
        self.all.get_mut(usize::from(of))
    }

    /// All of them, in the catalog's order.
    pub fn all(&mut self) -> &[Tally] {
        self.sum_up();
        &self.all
    }

    fn sum_up(&mut self) {
        let (allowed, granted) = (std::mem::take(&mut self.allowed), std::mem::take(&mut self.granted));
        if let Some(tally) = self.all.get_mut(usize::from(self.of)) {
            tally.allowed += allowed;
            tally.granted = tally.granted.saturating_add(granted);
        }
    }
}
