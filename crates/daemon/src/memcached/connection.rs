//! Memcached's text protocol: `gets`, `cas`, `add`, `append` and `replace`.

use std::collections::HashMap;
use std::fmt;
use std::io::{self, Write as _};

use spillgate_config::MemcachedTls;
use spillgate_core::time::{Nanos, Now};
use spillgate_text::printable;
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::tls;

const PREFIX: &str = "spillgate:";
const LINE_BYTES_MAX: u64 = 1024;
/// Only so much of a value is kept. That is enough for a count, and for the claims of 2000 nodes.
const VALUE_BYTES_MAX: u64 = 1 << 14;
/// Memcached reads a larger expiry as a Unix time.
const EXPIRY_SECONDS_MAX: u64 = 30 * 86_400;

/// The key of the count with this hash.
pub(super) struct Name(pub u128);

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{:032x}", self.0)
    }
}

/// A value that has been read.
pub(super) struct Stored {
    pub value: Vec<u8>,
    /// Changes with each write.
    token: u64,
}

/// A change of a value.
pub(super) enum Write {
    /// Succeeds only if the value still has `token`, or is still missing.
    Replace {
        value: Vec<u8>,
        token: Option<u64>,
        expiry: u64,
    },
    Append(Vec<u8>),
    /// Succeeds only if the key has a value.
    Overwrite {
        value: Vec<u8>,
        expiry: u64,
    },
}

impl Write {
    /// Replaces what has been read by a value that is kept until that wall-clock time.
    pub fn replacing(stored: Option<&Stored>, value: Vec<u8>, kept_until: u64, now: Now) -> Self {
        Self::Replace { value, token: stored.map(|stored| stored.token), expiry: expiry(kept_until, now) }
    }
}

fn expiry(kept_until: u64, now: Now) -> u64 {
    // Memcached's clock has whole seconds, so a value may expire one second early
    let seconds = kept_until.saturating_sub(now.wall).div_ceil(Nanos::SECOND.0) + 2;
    let date = now.wall / Nanos::SECOND.0 + seconds;
    if seconds <= EXPIRY_SECONDS_MAX {
        seconds
    } else if i32::try_from(date).is_ok() {
        date
    } else {
        // never, because Memcached has no dates after 2038
        0
    }
}

/// The result of a [`Write`].
pub(super) enum Written {
    Stored,
    /// The value has changed since it was read.
    Outdated,
    /// The server gives this reason, such as a lack of memory.
    Rejected(String),
}

trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

/// A connection. It is of no use after an error, or after a call was cancelled.
pub(super) struct Connection(BufReader<Box<dyn Stream>>);

/// For each key that the server has, its value. For each that it can't read, its reason.
pub(super) type Values = HashMap<u128, Result<Stored, String>>;

fn unexpected(line: &str) -> io::Error {
    if line.contains("Too many open connections") {
        return io::Error::other("the server has too many open connections; raise its option -c");
    }
    io::Error::other(format!(
        "unexpected response \"{}\"; is this a Memcached without authentication?",
        printable(line)
    ))
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the server has closed the connection")
}

impl Connection {
    pub async fn open(address: &str, tls: Option<&MemcachedTls>) -> io::Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(match tls {
            Some(files) => Box::new(tls::connect(files, address, stream).await?),
            None => Box::new(stream),
        })))
    }

    /// Waits until the server ends an idle connection. This call may be cancelled.
    pub async fn closed(&mut self) -> io::Error {
        match self.0.fill_buf().await {
            Ok([]) => closed(),
            Ok(bytes) => unexpected(&String::from_utf8_lossy(bytes)),
            Err(error) => error,
        }
    }

    /// Reads these keys. Each has its own command, because a proxy fails a whole command for one dead server behind it.
    pub async fn read(&mut self, names: &[u128]) -> io::Result<Values> {
        let mut commands = Vec::new();
        names.iter().try_for_each(|name| write!(commands, "gets {}\r\n", Name(*name)))?;
        self.send(&commands).await?;

        let mut values = HashMap::with_capacity(names.len());
        for name in names {
            let line = self.line().await?;
            if let Some(why) = line.strip_prefix("SERVER_ERROR ") {
                values.insert(*name, Err(printable(why)));
            } else if line != "END" {
                values.insert(*name, Ok(self.value(*name, &line).await?));
            }
        }
        Ok(values)
    }

    /// Reads the rest of a response to `gets`, which has begun with the line `head`.
    async fn value(&mut self, name: u128, head: &str) -> io::Result<Stored> {
        let (_, bytes, token) =
            value_head(head).filter(|(found, ..)| *found == name).ok_or_else(|| unexpected(head))?;
        if token == 0 {
            return Err(io::Error::other("compare-and-swap is switched off; start Memcached without -C"));
        }

        let mut value = vec![0; bytes.min(VALUE_BYTES_MAX) as usize];
        self.0.read_exact(&mut value).await?;
        if bytes > VALUE_BYTES_MAX {
            tokio::io::copy(&mut (&mut self.0).take(bytes - VALUE_BYTES_MAX), &mut tokio::io::sink()).await?;
        }
        self.line().await?;

        let end = self.line().await?;
        if end == "END" { Ok(Stored { value, token }) } else { Err(unexpected(&end)) }
    }

    /// Sends all writes at once, and returns their results in order.
    pub async fn write(&mut self, writes: &[(u128, Write)]) -> io::Result<Vec<Written>> {
        let mut commands = Vec::new();
        for (name, write) in writes {
            let name = Name(*name);
            let (Write::Replace { value, .. } | Write::Append(value) | Write::Overwrite { value, .. }) = write;
            let bytes = value.len();
            match write {
                Write::Replace { token: Some(token), expiry, .. } => {
                    write!(commands, "cas {name} 0 {expiry} {bytes} {token}")
                }
                Write::Replace { token: None, expiry, .. } => write!(commands, "add {name} 0 {expiry} {bytes}"),
                Write::Overwrite { expiry, .. } => write!(commands, "replace {name} 0 {expiry} {bytes}"),
                Write::Append(_) => write!(commands, "append {name} 0 0 {bytes}"),
            }?;
            [b"\r\n", value.as_slice(), b"\r\n"].into_iter().for_each(|part| commands.extend_from_slice(part));
        }
        self.send(&commands).await?;

        let mut results = Vec::with_capacity(writes.len());
        for _ in writes {
            let line = self.line().await?;
            results.push(match line.as_str() {
                "STORED" => Written::Stored,
                "EXISTS" | "NOT_FOUND" | "NOT_STORED" => Written::Outdated,
                _ => Written::Rejected(printable(line.strip_prefix("SERVER_ERROR ").ok_or_else(|| unexpected(&line))?)),
            });
        }
        Ok(results)
    }

    async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes).await?;
        self.0.flush().await
    }

    async fn line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        if (&mut self.0).take(LINE_BYTES_MAX).read_until(b'\n', &mut line).await? == 0 {
            return Err(closed());
        }
        Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
    }
}

/// Reads `VALUE KEY FLAGS BYTES TOKEN`, and returns the key's hash and the last two numbers.
fn value_head(line: &str) -> Option<(u128, u64, u64)> {
    let mut words = line.strip_prefix("VALUE ")?.strip_prefix(PREFIX)?.split(' ');
    Some((u128::from_str_radix(words.next()?, 16).ok()?, words.nth(1)?.parse().ok()?, words.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expiry_beyond_30_days_is_sent_as_a_unix_timestamp() {
        let now = Now { wall: Nanos::from_secs(1_800_000_000).0, ..Now::at(Nanos::ZERO) };
        let expiries = [0, 29, 30, 36_500].map(|days| expiry(now.wall + Nanos::from_secs(days * 86_400).0, now));
        assert_eq!(expiries, [2, 2_505_602, 1_802_592_002, 0]);
    }
}
