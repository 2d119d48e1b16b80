//! Decodes the bytes of a file to text.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8};

/// Decodes a file that is in `encoding`, unless a byte order mark names another.
///
/// # Errors
/// The number, from 1, of the first line that is invalid, and the encoding in which it was read.
pub fn decode_as<'b>(bytes: &'b [u8], encoding: &'static Encoding) -> Result<Cow<'b, str>, (usize, &'static Encoding)> {
    let (text, used, has_errors) = encoding.decode(bytes);
    if !has_errors {
        return Ok(text);
    }

    let mut valid = String::with_capacity(text.len() + 4);
    _ = encoding.new_decoder().decode_to_string_without_replacement(bytes, &mut valid, true);
    Err((1 + line_ends(valid.as_bytes()), used))
}

/// Decodes UTF-8, or UTF-16 with a byte order mark. If all lines end in CR alone, converts their ends to LF.
///
/// # Errors
/// The number, from 1, of the first line that is invalid.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, usize> {
    let text = decode_as(bytes, UTF_8).map_err(|(line, _)| line)?;
    Ok(if text.contains('\r') && !text.contains('\n') { text.replace('\r', "\n").into() } else { text })
}

/// Counts the line ends in `bytes`: LF, CRLF or CR.
#[must_use]
pub fn line_ends(bytes: &[u8]) -> usize {
    let ends = |at: &usize| bytes[*at] == b'\n' || bytes[*at] == b'\r' && bytes.get(at + 1) != Some(&b'\n');
    (0..bytes.len()).filter(ends).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, to_bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(to_bytes).collect()
    }

    #[test]
    fn text_is_read_in_every_form_that_editors_write() {
        let text = "\nid = 'ä😀'\n";
        let marked = format!("\u{feff}{text}");
        let forms =
            [text.into(), marked.clone().into(), utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes)];
        for bytes in forms {
            assert_eq!(decode(&bytes).unwrap(), text, "{bytes:?}");
        }
        assert_eq!(decode(b"").unwrap(), "");
        assert_eq!(decode(b"a\rb\r").unwrap(), "a\nb\n");
        assert_eq!(decode(b"a\r\nb\r\n").unwrap(), "a\r\nb\r\n");
    }

    #[test]
    fn an_error_names_the_first_line_that_is_not_text() {
        assert_eq!(decode(b"a\n\xff"), Err(2));
        assert_eq!(decode(b"\xef\xbb\xbfa\nb\n\xff"), Err(3));
        assert_eq!(decode(b"\xef\xbf\xbd\nb\n\xff"), Err(3));
        // half a character, and half a pair
        let mut odd = utf16("\u{feff}a\nb", u16::to_le_bytes);
        odd.push(0);
        assert_eq!(decode(&odd), Err(2));
        assert_eq!(decode(b"\xfe\xff\x00\n\xd8\x00\x00a"), Err(2));
    }
}
