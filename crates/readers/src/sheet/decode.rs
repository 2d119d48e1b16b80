//! Decodes the bytes of a CSV file.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};
use spillgate_toml::decode_as;

/// What is wrong with a file, and on which line.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct LineError {
    pub line: usize,
    pub text: String,
}

/// Decodes a file by its byte order mark, or else by `named`, or else as UTF-8.
pub(super) fn decode<'b>(bytes: &'b [u8], named: Option<&'static Encoding>) -> Result<Cow<'b, str>, LineError> {
    if let Some(kind) = other_format(bytes) {
        return Err(LineError { line: 1, text: format!("this is {kind}; save it as CSV in UTF-8") });
    }

    let invalid = |(line, encoding): (usize, &'static Encoding)| {
        let advice = "save the file as CSV in UTF-8, or name its encoding with --encoding";
        LineError { line, text: format!("this line is not {}; {advice}", encoding.name()) }
    };
    let encoding = named.unwrap_or(UTF_8);
    let text = decode_as(bytes, encoding).map_err(invalid)?;

    // UTF-16 without a byte order mark can be valid UTF-8, with a zero beside each letter
    if text.split(['\r', '\n']).next().is_some_and(|first| first.contains('\0')) {
        return Err(invalid((1, encoding)));
    }
    Ok(text)
}

/// What a file is that begins with these bytes, unless it may be text that can be read.
pub fn other_format(bytes: &[u8]) -> Option<&'static str> {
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
