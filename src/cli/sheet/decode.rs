//! Decodes the bytes of a CSV file, and finds the lines in its text.

use std::borrow::Cow;

use encoding_rs::{DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};

/// What is wrong with a file, and on which line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LineError {
    pub line: usize,
    pub text: String,
}

/// The text of a file.
pub(super) struct Decoded<'b> {
    pub text: Cow<'b, str>,
    /// If the encoding is a guess: the first line that depends on it, and its number.
    pub guessed: Option<(usize, String)>,
}

/// Counts the line ends in `bytes`: LF, CRLF or CR.
pub(super) fn line_ends(bytes: &[u8]) -> usize {
    let ends = |at: &usize| bytes[*at] == b'\n' || bytes[*at] == b'\r' && bytes.get(at + 1) != Some(&b'\n');
    (0..bytes.len()).filter(ends).count()
}

/// Decodes a file by its byte order mark, or else by `named`, or else by what it looks like.
pub(super) fn decode<'b>(bytes: &'b [u8], named: Option<&'static Encoding>) -> Result<Decoded<'b>, LineError> {
    if let Some(kind) = other_format(bytes) {
        return Err(LineError { line: 1, text: format!("this is {kind}; save it as CSV in UTF-8") });
    }
    let (marked, bytes) = Encoding::for_bom(bytes).map_or((None, bytes), |(marked, n)| (Some(marked), &bytes[n..]));
    let known = marked.or(named).or(unmarked_utf16(bytes));
    let encoding = known.unwrap_or(UTF_8);
    if let Some(text) = encoding.decode_without_bom_handling_and_without_replacement(bytes) {
        return Ok(Decoded { text, guessed: None });
    }
    let before = valid_start(bytes, encoding);
    let line = 1 + line_ends(before.as_bytes());
    if known.is_some() || !looks_western(bytes) {
        let advice = "save the file as CSV in UTF-8, or name its encoding with --encoding";
        return Err(LineError { line, text: format!("this line is not {}; {advice}", encoding.name()) });
    }
    let text = WINDOWS_1252.decode_without_bom_handling(bytes).0;
    let start = before.rfind(['\r', '\n']).map_or(0, |end| end + 1);
    let sample = text[start..].split(['\r', '\n']).next().unwrap_or_default().to_owned();
    Ok(Decoded { text, guessed: Some((line, sample)) })
}

/// Recognises UTF-16 without a byte order mark.
pub(in crate::cli) fn unmarked_utf16(bytes: &[u8]) -> Option<&'static Encoding> {
    match bytes {
        [1..=255, 0, _, 0, ..] => Some(UTF_16LE),
        [0, 1..=255, 0, ..] => Some(UTF_16BE),
        _ => None,
    }
}

/// What a file is that begins with these bytes, unless it may be text that can be read.
pub(in crate::cli) fn other_format(bytes: &[u8]) -> Option<&'static str> {
    match bytes {
        [b'P', b'K', 3, 4, ..] => Some("a workbook or a ZIP archive"),
        [0xd0, 0xcf, 0x11, 0xe0, ..] => Some("a workbook"),
        [0x1f, 0x8b, ..] => Some("a compressed file"),
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Some("UTF-32"),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Some("compressed with zstd"),
        [0xfd, b'7', b'z', b'X', b'Z', ..] => Some("compressed with xz"),
        [b'B', b'Z', b'h', _, b'1', b'A', b'Y', ..] => Some("compressed with bzip2"),
        _ if matches!(bytes.get(257..265), Some(b"ustar\x0000" | b"ustar  \0")) => Some("a tar archive"),
        _ => None,
    }
}

/// The text before the first byte that is not valid in `encoding`.
fn valid_start(bytes: &[u8], encoding: &'static Encoding) -> String {
    let mut decoder = encoding.new_decoder_without_bom_handling();
    let mut text = String::new();
    let mut rest = bytes;
    loop {
        text.reserve(4096);
        match decoder.decode_to_string_without_replacement(rest, &mut text, true) {
            (DecoderResult::OutputFull, read) => rest = &rest[read..],
            _ => return text,
        }
    }
}

/// Whether the bytes may be windows-1252: none form a character of UTF-8, and no word is in another alphabet.
fn looks_western(bytes: &[u8]) -> bool {
    bytes.utf8_chunks().all(|chunk| chunk.valid().is_ascii())
        && !bytes.windows(4).any(|four| four.iter().all(|byte| !byte.is_ascii()))
}
