//! Splits the text of a CSV file into rows, and knows the line on which each begins.

use csv::{Reader, ReaderBuilder, StringRecord};
use spillgate_toml::line_ends;

use super::decode::LineError;

/// The rows of a text, with the lines on which they begin.
pub struct Rows<'t> {
    text: &'t [u8],
    reader: Reader<&'t [u8]>,
    /// The current row, its first byte and its line.
    pub cells: StringRecord,
    pub start: usize,
    pub line: usize,
}

impl<'t> Rows<'t> {
    pub fn new(text: &'t str, separator: u8) -> Self {
        let text = text.as_bytes();
        let reader = ReaderBuilder::new().has_headers(false).flexible(true).delimiter(separator).from_reader(text);
        Self { text, reader, cells: StringRecord::new(), start: 0, line: 1 }
    }

    /// Goes to the next row. Returns whether there is one.
    pub fn advance(&mut self) -> bool {
        // the reader's own line numbers miss empty lines and CR
        let end = self.end();
        let start = end + self.text[end..].iter().take_while(|byte| b"\r\n".contains(byte)).count();
        self.line += line_ends(&self.text[self.start..start]);
        self.start = start;
        self.reader.read_record(&mut self.cells).expect("text in memory is valid, and rows may differ in length")
    }

    /// The byte after the current row.
    pub fn end(&self) -> usize {
        usize::try_from(self.reader.position().byte()).unwrap_or(self.text.len())
    }

    /// Whether the row spans lines and has an odd number of quotes. The reader accepts that, and rows would be lost.
    pub fn has_stray_quote(&self) -> bool {
        self.cells.as_slice().contains(['\r', '\n'])
            && self.text[self.start..self.end()].iter().filter(|byte| **byte == b'"').count() % 2 == 1
    }

    pub(super) const fn error(&self, text: String) -> LineError {
        LineError { line: self.line, text }
    }
}
