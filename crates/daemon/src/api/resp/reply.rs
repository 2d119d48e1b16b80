//! Writes replies in RESP2 or RESP3.

use std::io::Write as _;

/// Appends replies to a buffer.
#[derive(Debug)]
pub struct Reply<'a> {
    out: &'a mut Vec<u8>,
    /// Whether the client uses RESP3. In RESP2, maps are arrays and booleans are numbers.
    resp3: bool,
}

impl<'a> Reply<'a> {
    /// Appends to `out`.
    pub fn new(out: &'a mut Vec<u8>, resp3: bool) -> Self {
        Self { out, resp3 }
    }

    fn head(&mut self, kind: u8, number: i64) {
        if let digit @ 0..=9 = number {
            // most numbers have one digit
            self.out.extend_from_slice(&[kind, b'0' + digit as u8, b'\r', b'\n']);
            return;
        }
        self.out.push(kind);
        self.out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    fn count(&mut self, kind: u8, count: usize) {
        self.head(kind, i64::try_from(count).unwrap_or(i64::MAX));
    }

    /// A short text of one line, such as `OK`.
    pub fn simple(&mut self, text: &'static str) {
        self.out.push(b'+');
        self.out.extend_from_slice(text.as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }

    /// An error: a code in capitals for programs, and a text for people. Control characters become spaces.
    pub fn error(&mut self, code: &str, text: impl std::fmt::Display) {
        let start = self.out.len();
        // writing to memory can't fail
        let _ = write!(self.out, "-{code} {text}");
        for byte in &mut self.out[start..] {
            if byte.is_ascii_control() {
                *byte = b' ';
            }
        }
        self.out.extend_from_slice(b"\r\n");
    }

    /// A number.
    pub fn number(&mut self, number: i64) {
        self.head(b':', number);
    }

    /// A number. If it is above the protocol's largest number, that one is written.
    pub fn unsigned(&mut self, number: u64) {
        self.number(i64::try_from(number).unwrap_or(i64::MAX));
    }

    /// A boolean.
    pub fn flag(&mut self, flag: bool) {
        match (self.resp3, flag) {
            (true, true) => self.out.extend_from_slice(b"#t\r\n"),
            (true, false) => self.out.extend_from_slice(b"#f\r\n"),
            (false, flag) => self.number(i64::from(flag)),
        }
    }

    /// A string of any bytes.
    pub fn bulk(&mut self, bytes: impl AsRef<[u8]>) {
        let bytes = bytes.as_ref();
        self.count(b'$', bytes.len());
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// The null value.
    pub fn null(&mut self) {
        self.out.extend_from_slice(if self.resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    /// The start of an array. `count` replies must follow.
    pub fn array(&mut self, count: usize) {
        self.count(b'*', count);
    }

    /// The start of a map. `count` pairs of replies must follow.
    pub fn map(&mut self, count: usize) {
        if self.resp3 {
            self.count(b'%', count);
        } else {
            self.count(b'*', count * 2);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(resp3: bool, write: impl FnOnce(&mut Reply<'_>)) -> String {
        let mut out = Vec::new();
        write(&mut Reply::new(&mut out, resp3));
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn every_reply_type_is_encoded_in_resp2_and_resp3() {
        let all = |reply: &mut Reply<'_>| {
            reply.map(1);
            reply.bulk("k");
            reply.flag(true);
            reply.flag(false);
            reply.null();
            reply.unsigned(u64::MAX);
            reply.number(-1);
            reply.simple("OK");
            reply.array(0);
        };
        let same = ":9223372036854775807\r\n:-1\r\n+OK\r\n*0\r\n";
        assert_eq!(written(false, all), format!("*2\r\n$1\r\nk\r\n:1\r\n:0\r\n$-1\r\n{same}"));
        assert_eq!(written(true, all), format!("%1\r\n$1\r\nk\r\n#t\r\n#f\r\n_\r\n{same}"));
    }

    #[test]
    fn an_error_can_not_smuggle_a_reply() {
        assert_eq!(written(false, |r| r.error("ERR", "a\r\n+OK\r\nb\0")), "-ERR a  +OK  b \r\n");
    }
}
