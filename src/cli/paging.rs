//! What the commands share that name keys in a path, or list a page of them.

use clap::Args;
use percent_encoding::{NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use spillgate_text::escaped;

/// The most items on a page.
pub(super) const PAGE_MAX: u32 = 10_000;

/// Which page of a list to show.
#[derive(Args, Clone, Debug)]
pub struct PageArgs {
    /// How many to show.
    #[arg(short, value_name = "N", default_value_t = 1000, value_parser = 1..=i64::from(PAGE_MAX))]
    pub n: i64,
    /// Show the next page: the value that the page before has printed at its end.
    #[arg(long, value_name = "NEXT")]
    pub after: Option<String>,
}

impl PageArgs {
    pub(super) fn query(&self) -> String {
        let after = self.after.as_deref().map(|after| format!("&after={}", escape(after)));
        format!("n={}{}", self.n, after.unwrap_or_default())
    }
}

/// A last line that says how to get the next page; nothing on the last page.
pub(super) fn more(next: Option<&str>) -> String {
    let line = |next: &str| format!("\nthere are more: add --after='{}'", escaped(next).replace('\'', r"'\''"));
    next.map(line).unwrap_or_default()
}

/// Escapes text for a path or a query.
pub(super) fn escape(text: &str) -> PercentEncode<'_> {
    utf8_percent_encode(text, NON_ALPHANUMERIC)
}
