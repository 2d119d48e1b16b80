//! Parses commands. A command is an array of bulk strings, or a line of words that a person types at a terminal. Every
//! length is checked before the parser asks for more bytes, and only quoted words are copied.
//!
//! General parsers also accept replies, which can be nested: `redis-protocol` 6 overflowed its stack on 200,000 nested
//! arrays, and rejected typed lines.

use std::ops::Range;

use super::quotes;

/// The most arguments of a command, including its name.
pub const ARGS_MAX: usize = 256;
/// The most bytes of a command as it is sent. A key of 1024 bytes fits many times over.
pub const COMMAND_BYTES_MAX: usize = 16 << 10;
/// The most bytes of a length with its sign. Every allowed length has fewer digits.
const LENGTH_BYTES_MAX: usize = 20;

/// A violation of the protocol. The connection can't continue, because the start of the next command is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The number of arguments is invalid or not allowed.
    #[error("Protocol error: invalid multibulk length, a command has at most {ARGS_MAX} arguments")]
    Arguments,
    /// The length of an argument is invalid or not allowed.
    #[error("Protocol error: invalid bulk length, a command has at most {COMMAND_BYTES_MAX} bytes")]
    Argument,
    /// An argument is not a bulk string.
    #[error("Protocol error: expected '$', got '{}'", .0.escape_ascii())]
    Kind(u8),
    /// An argument is longer than its length says.
    #[error("Protocol error: no line end after an argument")]
    End,
    /// A quote is not closed, or something other than a space follows a closing quote.
    #[error("Protocol error: unbalanced quotes in request")]
    Quotes,
    /// The whole command is too long.
    #[error("Protocol error: too big a command, it has at most {COMMAND_BYTES_MAX} bytes")]
    TooLong,
    /// A browser or a proxy sends HTTP to this port.
    #[error("Protocol error: this is HTTP, and here the Redis protocol is spoken")]
    Http,
}

/// The arguments of one command, as ranges of the bytes that they were read from.
#[derive(Debug, Default)]
pub struct Args {
    places: Vec<Range<usize>>,
    /// The words of a line that contains quotes, without the quotes. If this is not empty, `places` refers to it.
    unquoted: Vec<u8>,
}

impl Args {
    /// The number of arguments, including the command's name.
    pub fn len(&self) -> usize {
        self.places.len()
    }

    /// The argument at `index`, or an empty slice if there is none. `bytes` must be the bytes that were read.
    pub fn of<'a>(&'a self, bytes: &'a [u8], index: usize) -> &'a [u8] {
        self.places.get(index).and_then(|range| self.text(bytes).get(range.clone())).unwrap_or_default()
    }

    const fn text<'a>(&'a self, bytes: &'a [u8]) -> &'a [u8] {
        if self.unquoted.is_empty() { bytes } else { self.unquoted.as_slice() }
    }

    /// The bytes from the start of argument `from` to the end of argument `to`, or an empty slice if one of them is
    /// missing.
    pub fn between<'a>(&'a self, bytes: &'a [u8], from: usize, to: usize) -> &'a [u8] {
        let range = self.places.get(from).zip(self.places.get(to)).map(|(from, to)| from.start..to.end);
        range.and_then(|range| self.text(bytes).get(range)).unwrap_or_default()
    }

    /// Reads the command at the start of `bytes`. Returns its length in bytes, or `None` if more bytes must come. A
    /// blank line and an empty array are commands without arguments.
    ///
    /// # Errors
    /// [`ProtocolError`].
    pub fn read(&mut self, bytes: &[u8]) -> Result<Option<usize>, ProtocolError> {
        self.places.clear();
        self.unquoted.clear();
        let read = match bytes.first() {
            None => return Ok(None),
            Some(b'*') => self.read_array(bytes)?,
            Some(_) => self.read_line(bytes)?,
        };
        match read {
            Some(length) if length <= COMMAND_BYTES_MAX => Ok(read),
            None if bytes.len() < COMMAND_BYTES_MAX => Ok(None),
            _ => Err(ProtocolError::TooLong),
        }
    }

    fn read_array(&mut self, bytes: &[u8]) -> Result<Option<usize>, ProtocolError> {
        let Some((count, mut at)) = length(bytes, 1).ok_or(ProtocolError::Arguments)? else { return Ok(None) };
        // a null array counts as an empty one
        let count = if count == -1 { 0 } else { usize::try_from(count).map_err(|_| ProtocolError::Arguments)? };
        if count > ARGS_MAX {
            return Err(ProtocolError::Arguments);
        }

        for _ in 0..count {
            match bytes.get(at) {
                None => return Ok(None),
                Some(b'$') => {}
                Some(other) => return Err(ProtocolError::Kind(*other)),
            }
            let Some((length, start)) = length(bytes, at + 1).ok_or(ProtocolError::Argument)? else { return Ok(None) };
            let length = usize::try_from(length).map_err(|_| ProtocolError::Argument)?;
            if length > COMMAND_BYTES_MAX {
                return Err(ProtocolError::Argument);
            }

            let end = start + length;
            match bytes.get(end..) {
                None | Some([] | [b'\r']) => return Ok(None),
                Some([b'\r', b'\n', ..]) => {}
                Some(_) => return Err(ProtocolError::End),
            }
            self.places.push(start..end);
            at = end + 2;
        }
        Ok(Some(at))
    }

    fn read_line(&mut self, bytes: &[u8]) -> Result<Option<usize>, ProtocolError> {
        let Some(end) = bytes.iter().take(COMMAND_BYTES_MAX).position(|b| *b == b'\n') else { return Ok(None) };
        let line = &bytes[..=end];
        if line.iter().any(|byte| matches!(byte, b'"' | b'\'')) {
            quotes::split(line, &mut self.places, &mut self.unquoted).ok_or(ProtocolError::Quotes)?;
        } else {
            self.split(line);
        }
        if self.places.len() > ARGS_MAX {
            return Err(ProtocolError::Arguments);
        }
        // a web page can make a browser send a request here, and its body would be read as commands
        let first = self.of(bytes, 0);
        if first.eq_ignore_ascii_case(b"post") || first.eq_ignore_ascii_case(b"host:") {
            return Err(ProtocolError::Http);
        }
        Ok(Some(end + 1))
    }

    fn split(&mut self, line: &[u8]) {
        let mut start = None;
        for (at, byte) in line.iter().enumerate() {
            match (byte.is_ascii_whitespace(), start) {
                (false, None) => start = Some(at),
                (true, Some(from)) => {
                    self.places.push(from..at);
                    start = None;
                }
                _ => {}
            }
        }
    }
}

/// Reads the number at `at`. Returns it with the index after its line end, `Some(None)` if more bytes must come, or
/// `None` if it is invalid.
fn length(bytes: &[u8], at: usize) -> Option<Option<(i64, usize)>> {
    let digit = |byte: u8| i64::from(byte - b'0');
    match bytes.get(at..) {
        // nearly all lengths have one or two digits
        Some([a @ b'0'..=b'9', b'\r', b'\n', ..]) => return Some(Some((digit(*a), at + 3))),
        Some([a @ b'0'..=b'9', b @ b'0'..=b'9', b'\r', b'\n', ..]) => {
            return Some(Some((digit(*a) * 10 + digit(*b), at + 4)));
        }
        _ => {}
    }

    let mut value = 0_i64;
    let mut digits = 0;
    let mut negative = false;
    for (i, byte) in bytes.iter().enumerate().skip(at).take(LENGTH_BYTES_MAX) {
        match byte {
            b'0'..=b'9' => {
                value = value.checked_mul(10)?.checked_add(i64::from(byte - b'0'))?;
                digits += 1;
            }
            b'-' if i == at => negative = true,
            b'\r' if digits > 0 => {
                return match bytes.get(i + 1) {
                    None => Some(None),
                    Some(b'\n') => Some(Some((if negative { -value } else { value }, i + 2))),
                    Some(_) => None,
                };
            }
            _ => return None,
        }
    }
    (bytes.len() < at + LENGTH_BYTES_MAX).then_some(None)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Reads all commands in `bytes`. Returns them with the number of bytes read, or with the error.
    fn all(bytes: &[u8]) -> (Vec<Vec<Vec<u8>>>, Result<usize, ProtocolError>) {
        let (mut args, mut commands, mut at) = (Args::default(), Vec::new(), 0);
        loop {
            match args.read(&bytes[at..]) {
                Ok(Some(length)) => {
                    commands.push((0..args.len()).map(|i| args.of(&bytes[at..], i).to_vec()).collect());
                    at += length;
                }
                Ok(None) => return (commands, Ok(at)),
                Err(error) => return (commands, Err(error)),
            }
        }
    }

    fn error(bytes: &[u8]) -> ProtocolError {
        all(bytes).1.unwrap_err()
    }

    fn written(command: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = format!("*{}\r\n", command.len()).into_bytes();
        for arg in command {
            bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            bytes.extend_from_slice(arg);
            bytes.extend_from_slice(b"\r\n");
        }
        bytes
    }

    #[test]
    fn lines_are_commands_of_words() {
        let bytes = b"PING\r\nECHO  hello \n\r\n  \nQUI";
        let (commands, end) = all(bytes);
        assert_eq!(commands, [vec![b"PING".to_vec()], vec![b"ECHO".to_vec(), b"hello".to_vec()], vec![], vec![]]);
        assert_eq!(end, Ok(bytes.len() - 3));
    }

    #[test]
    fn words_of_a_line_may_stand_in_quotes() {
        let bytes = b"ECHO \"a key\"\r\nECHO plain\nECHO ''\n";
        let (commands, end) = all(bytes);
        let echo = |word: &str| vec![b"ECHO".to_vec(), word.as_bytes().to_vec()];
        assert_eq!((commands, end), (vec![echo("a key"), echo("plain"), echo("")], Ok(bytes.len())));
        assert_eq!(error(b"PING\nECHO \"a key\n"), ProtocolError::Quotes);
        // in an array, quotes are ordinary bytes
        assert_eq!(all(&written(&echo("\"a"))).0, [echo("\"a")]);
    }

    #[test]
    fn invalid_commands_are_rejected_before_they_are_complete() {
        for bytes in [&b"*257\r\n"[..], b"*-2\r\n", b"*a\r\n", b"*99999999999999999999\r\n", b"*1\rx", b"*\r\n"] {
            assert_eq!(error(bytes), ProtocolError::Arguments, "{}", bytes.escape_ascii());
        }
        for bytes in [&b"*1\r\n$16385\r\n"[..], b"*1\r\n$-1\r\n", b"*1\r\n$512m\r\n", b"*1\r\n$00000000000000000000"] {
            assert_eq!(error(bytes), ProtocolError::Argument, "{}", bytes.escape_ascii());
        }
        assert_eq!(error(&b"*1\r\n".repeat(1000)), ProtocolError::Kind(b'*'));
        assert_eq!(error(b"*1\r\n$4\r\nPING!!"), ProtocolError::End);
        assert_eq!(error(&[b'a'; COMMAND_BYTES_MAX]), ProtocolError::TooLong);
        assert_eq!(error(&[b"a ".repeat(257), b"\n".to_vec()].concat()), ProtocolError::Arguments);
        let long = written(&vec![vec![b'x'; 6000]; 3]);
        assert_eq!(error(&long), ProtocolError::TooLong);
        assert_eq!(error(&long[..COMMAND_BYTES_MAX]), ProtocolError::TooLong);
        assert_eq!(error(b"POST / HTTP/1.1\r\n"), ProtocolError::Http);
    }

    #[test]
    fn null_and_empty_arrays_parse_as_empty_commands() {
        assert_eq!(all(b"*0\r\n*-1\r\n*1\r\n$0\r\n\r\n"), (vec![vec![], vec![], vec![vec![]]], Ok(19)));
    }

    proptest! {
        #[test]
        fn written_commands_are_read_wherever_they_are_split(
            commands in prop::collection::vec(prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..6), 1..6),
        ) {
            let bytes: Vec<u8> = commands.iter().flat_map(|c| written(c)).collect();
            prop_assert_eq!(all(&bytes), (commands.clone(), Ok(bytes.len())));
            for split in 0..bytes.len() {
                let (first, end) = all(&bytes[..split]);
                let at = end.expect("a part of what is good is no error");
                let (rest, end) = all(&bytes[at..]);
                prop_assert_eq!([first, rest].concat(), commands.clone());
                prop_assert_eq!(end, Ok(bytes.len() - at));
            }
        }

        #[test]
        fn any_bytes_are_commands_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let (commands, end) = all(&bytes);
            prop_assert!(commands.len() <= bytes.len());
            prop_assert!(end.is_err() || end.unwrap() <= bytes.len());
        }

        #[test]
        fn damaged_commands_are_commands_or_an_error(
            at in any::<prop::sample::Index>(),
            byte in prop::sample::select(b"*$-0123456789\r\n x\0\xff".to_vec()),
            cut in any::<bool>(),
        ) {
            let mut bytes = written(&[b"CL.THROTTLE".to_vec(), b"key".to_vec(), b"15".to_vec()]).repeat(3);
            let at = at.index(bytes.len());
            if cut { bytes.remove(at); } else { bytes[at] = byte; }
            let (commands, end) = all(&bytes);
            prop_assert!(commands.len() <= bytes.len() && (end.is_err() || end.unwrap() <= bytes.len()));
        }
    }
}
