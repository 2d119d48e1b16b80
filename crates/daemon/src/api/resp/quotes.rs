//! Splits a typed line into words and removes their quotes, as Redis does (`sdssplitargs`).

use std::ops::Range;

/// Splits `line` into words. Appends the words without their quotes to `text`, separated by spaces, and the range of
/// each word in `text` to `words`. Returns `None` if a quote is not closed, or if anything but a space follows a
/// closing quote.
pub fn split(line: &[u8], words: &mut Vec<Range<usize>>, text: &mut Vec<u8>) -> Option<()> {
    let mut rest = line.trim_ascii_start();
    while !rest.is_empty() {
        if !words.is_empty() {
            text.push(b' ');
        }
        let start = text.len();
        rest = word(rest, text)?;
        words.push(start..text.len());
        rest = rest.trim_ascii_start();
    }
    Some(())
}

/// Appends the first word to `text` and returns the rest of the line.
fn word<'a>(mut rest: &'a [u8], text: &mut Vec<u8>) -> Option<&'a [u8]> {
    while let [byte, behind @ ..] = rest {
        match byte {
            b'"' | b'\'' => return quoted(*byte, behind, text),
            byte if byte.is_ascii_whitespace() => break,
            byte => text.push(*byte),
        }
        rest = behind;
    }
    Some(rest)
}

/// Appends the text up to the closing quote, which also ends the word, and returns the rest of the line.
fn quoted<'a>(quote: u8, mut rest: &'a [u8], text: &mut Vec<u8>) -> Option<&'a [u8]> {
    loop {
        let (byte, behind) = match rest {
            [byte, behind @ ..] if *byte == quote => {
                let ends = behind.first().is_none_or(u8::is_ascii_whitespace);
                return ends.then_some(behind);
            }
            [b'\\', b'x', high, low, behind @ ..]
                if quote == b'"'
                    && let Some(byte) = hexadecimal(*high, *low) =>
            {
                (byte, behind)
            }
            [b'\\', escaped, behind @ ..] if quote == b'"' => (unescaped(*escaped), behind),
            [b'\\', b'\'', behind @ ..] => (b'\'', behind),
            [byte, behind @ ..] => (*byte, behind),
            [] => return None,
        };
        text.push(byte);
        rest = behind;
    }
}

const fn unescaped(byte: u8) -> u8 {
    match byte {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 8,
        b'a' => 7,
        other => other,
    }
}

fn hexadecimal(high: u8, low: u8) -> Option<u8> {
    let digit = |byte: u8| char::from(byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
    Some(digit(high)? * 16 + digit(low)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(line: &str) -> Option<Vec<Vec<u8>>> {
        let (mut words, mut text) = (Vec::new(), Vec::new());
        split(line.as_bytes(), &mut words, &mut text)?;
        Some(words.into_iter().map(|word| text[word].to_vec()).collect())
    }

    #[test]
    fn quotes_group_words_and_are_stripped() {
        for (line, expected) in [
            (r#"CHECK api "a key" 1"#, &["CHECK", "api", "a key", "1"][..]),
            ("  'a \"b\"'\t\"it's\" \r\n", &["a \"b\"", "it's"]),
            (r#"a"b c" "" ''"#, &["ab c", "", ""]),
            (r#""\x41\x4a\n\t\"\\\q\xzz" 'it\'s \n'"#, &["AJ\n\t\"\\qxzz", "it's \\n"]),
            (" \r\n", &[]),
        ] {
            let expected: Vec<Vec<u8>> = expected.iter().map(|word| word.as_bytes().to_vec()).collect();
            assert_eq!(words(line), Some(expected), "{line}");
        }
        assert_eq!(words(r#""\xff\x0a""#), Some(vec![vec![0xff, 10]]));
    }

    #[test]
    fn a_quote_is_closed_at_the_end_of_a_word() {
        for line in ["\"a", "'a", "a\"", "\"a\"b", "'a'b", "\"a\\\"", "'a\\'", "\"a\" \"", "\"\"\"\""] {
            assert_eq!(words(line), None, "{line}");
        }
    }
}
