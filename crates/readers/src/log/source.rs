//! Turns the bytes of a log into blocks of whole lines, whatever its compression, encoding and line ends.

use std::fs::File;
use std::io::{self, Cursor, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;
use flate2::read::MultiGzDecoder;
use indicatif::ProgressBar;
use memchr::{memchr, memchr_iter, memmem};

use super::search::{around_first, has};
use crate::sheet::other_format;

/// How many bytes are read at a time. A line that is more than twice as long may lose its middle.
pub(super) const BLOCK_BYTES: usize = 1 << 20;
/// Enough of a file's start to recognise an archive.
const START_BYTES: u64 = 512;

/// The text of a log.
pub(super) struct Source {
    bytes: Box<dyn Read>,
    /// The start of a line whose end has not been read.
    partial: Vec<u8>,
    block: String,
    line: usize,
    is_at_end: bool,
}

impl Source {
    /// Opens a file, or standard input for `-`, and reads the first block.
    pub fn open(path: &Path, named: Option<&'static Encoding>, progress: &ProgressBar) -> io::Result<Self> {
        let file: Box<dyn Read> = if path == "-" { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
        let (mut start, mut bytes) = peek(progress.wrap_read(file))?;
        if start.starts_with(&[0x1f, 0x8b]) {
            (start, bytes) = peek(MultiGzDecoder::new(bytes))?;
        }
        if let Some(kind) = other_format(&start) {
            return Err(io::Error::other(format!("it is {kind}; unpack it, or save it as text in UTF-8")));
        }
        // UTF-16 would pass for UTF-8, with a zero beside each letter
        let mut first_line = start.iter().skip_while(|byte| **byte == 0).take_while(|byte| !b"\r\n".contains(byte));
        if named.is_none() && Encoding::for_bom(&start).is_none() && first_line.any(|byte| *byte == 0) {
            return Err(io::Error::other("its first line is not UTF-8; name its encoding with --encoding"));
        }

        let text = DecodeReaderBytesBuilder::new().encoding(named.or(Some(UTF_8))).bom_override(true).build(bytes);
        let bytes = Box::new(text);
        let mut source = Self { bytes, partial: Vec::new(), block: String::new(), line: 1, is_at_end: false };
        source.advance(0)?;
        Ok(source)
    }

    /// Whole lines that end with `\n`, except at the end of the log. It is empty only if nothing is left.
    pub fn block(&self) -> &str {
        &self.block
    }

    /// The lines of the block, without their ends.
    pub fn lines(&self) -> impl Iterator<Item = &str> {
        let mut rest = self.block();
        std::iter::from_fn(move || {
            let (line, after) = around_first(rest, b'\n').or((!rest.is_empty()).then_some((rest, "")))?;
            rest = after;
            Some(line)
        })
    }

    /// The number of the block's first line.
    pub const fn line(&self) -> usize {
        self.line
    }

    /// Whether the block has the last line.
    pub const fn is_at_end(&self) -> bool {
        self.is_at_end
    }

    /// Drops the first `used` bytes of the block, and adds further lines.
    pub fn advance(&mut self, used: usize) -> io::Result<()> {
        self.line += memchr_iter(b'\n', &self.block.as_bytes()[..used]).count();
        self.block.drain(..used);
        while !self.is_at_end {
            let read = (&mut self.bytes).take(BLOCK_BYTES as u64).read_to_end(&mut self.partial)?;
            self.is_at_end = read < BLOCK_BYTES;
            // a log that was truncated while it was open begins with zeros
            if memchr(0, &self.partial).is_some() {
                self.partial.retain(|byte| *byte != 0);
            }
            if let Some(end) = self.end_of_lines() {
                append(&mut self.block, &self.partial[..end]);
                self.partial.drain(..end);
                break;
            }
            self.partial.truncate(2 * BLOCK_BYTES);
        }
        Ok(())
    }

    /// The length of the whole lines in `partial`.
    fn end_of_lines(&self) -> Option<usize> {
        if self.is_at_end {
            return Some(self.partial.len());
        }
        // a line feed may follow a carriage return at the end
        let certain = self.partial.strip_suffix(b"\r").unwrap_or(&self.partial);
        certain.iter().rposition(|byte| b"\r\n".contains(byte)).map(|last| last + 1)
    }
}

/// Returns the first bytes, and a reader that still has them.
fn peek(mut bytes: impl Read + 'static) -> io::Result<(Vec<u8>, Box<dyn Read>)> {
    let mut start = Vec::new();
    (&mut bytes).take(START_BYTES).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(bytes))))
}

/// Appends lines as text.
fn append(block: &mut String, lines: &[u8]) {
    // a line that has lost its middle may have half a character
    block.push_str(&UTF_8.decode_without_bom_handling(lines).0);
    if has(block, b'\r') {
        *block = block.replace("\r\n", "\n").replace('\r', "\n");
    }
    // each of several joined files may have a byte order mark
    if memmem::find(block.as_bytes(), "\u{feff}".as_bytes()).is_some() {
        *block = block.replace('\u{feff}', "");
    }
}
