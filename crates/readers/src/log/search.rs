//! Splits texts at ASCII characters. The searches of `str` take longer to set up than to go through a log's line.

/// The text before and after the first `mark`.
pub(super) fn around_first(text: &str, mark: u8) -> Option<(&str, &str)> {
    memchr::memchr(mark, text.as_bytes()).map(|at| (&text[..at], &text[at + 1..]))
}

/// The text before and after the last `mark`.
pub(super) fn around_last(text: &str, mark: u8) -> Option<(&str, &str)> {
    memchr::memrchr(mark, text.as_bytes()).map(|at| (&text[..at], &text[at + 1..]))
}

pub(super) fn has(text: &str, mark: u8) -> bool {
    memchr::memchr(mark, text.as_bytes()).is_some()
}
