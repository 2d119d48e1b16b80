//! Keeps the rows of an import as JSON, and cuts them into requests.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::Hash;
use std::ops::Range;
use std::time::Duration;

use hyper::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use spillgate_readers::sheet::SheetArgs;
use spillgate_text::escaped;

use crate::cli::client::{Client, ClientError, with_user};

/// The most rows in a request.
const BATCH_ROWS_MAX: usize = 10_000;
/// A batch ends once it has this size. One more row leaves it below the daemon's limit of 1 MiB.
const BATCH_BYTES: usize = 960 << 10;
/// How much longer than usual the daemon may take for a batch.
const BATCH_WAIT: Duration = Duration::from_secs(50);

/// The rows of a file, ready to be sent. `Name` tells which rows are about the same thing.
#[derive(Default)]
pub(in crate::cli) struct Batches<Name> {
    /// All rows as JSON, each followed by a comma.
    json: Vec<u8>,
    /// For each row, its line and its bytes in `json` without the comma.
    rows: Vec<(usize, Range<usize>)>,
    /// The place in `rows` for each name.
    places: HashMap<Name, usize>,
}

/// The rows of one request.
pub(in crate::cli) struct Batch<'b> {
    json: &'b [u8],
    rows: &'b [(usize, Range<usize>)],
}

impl<Name: Eq + Hash> Batches<Name> {
    /// Adds a row, unless it repeats an earlier one.
    ///
    /// # Errors
    /// The line of an earlier row that has the same name and other values.
    pub fn push(&mut self, line: usize, name: Name, row: &impl Serialize) -> Result<(), usize> {
        let json = serde_json::to_vec(row).expect("a row has only texts and numbers");
        match self.places.entry(name) {
            Entry::Vacant(new) => {
                new.insert(self.rows.len());
                self.rows.push((line, self.json.len()..self.json.len() + json.len()));
                self.json.extend(json);
                self.json.push(b',');
                Ok(())
            }
            Entry::Occupied(known) => {
                let (first, bytes) = self.rows[*known.get()].clone();
                if self.json[bytes] == json { Ok(()) } else { Err(first) }
            }
        }
    }

    pub const fn len(&self) -> usize {
        self.rows.len()
    }

    /// Sorts the rows by their text, and returns a hash of all. Neither depends on the order of the file. No row may follow.
    pub fn sort_and_hash(&mut self) -> u128 {
        let unsorted = std::mem::take(&mut self.json);
        self.rows.sort_by_key(|(_, bytes)| &unsorted[bytes.clone()]);
        self.places.clear();

        for (_, bytes) in &mut self.rows {
            let start = self.json.len();
            self.json.extend(&unsorted[bytes.clone()]);
            *bytes = start..self.json.len();
            self.json.push(b',');
        }
        let hash = ring::digest::digest(&ring::digest::SHA256, &self.json);
        u128::from_be_bytes(*hash.as_ref().first_chunk().expect("the hash has 32 bytes"))
    }

    pub fn each(&self) -> impl Iterator<Item = Batch<'_>> {
        let mut rest = self.rows.as_slice();
        std::iter::from_fn(move || {
            let start = rest.first()?.1.start;
            let n = rest.partition_point(|(_, bytes)| bytes.start < start + BATCH_BYTES);
            let rows = rest.split_off(..n.min(BATCH_ROWS_MAX))?;
            Some(Batch { json: &self.json[start..rows.last()?.1.end], rows })
        })
    }
}

impl Batch<'_> {
    pub const fn len(&self) -> usize {
        self.rows.len()
    }

    /// The line of the row that has this index in the request.
    pub fn line(&self, index: usize) -> Option<usize> {
        Some(self.rows.get(index)?.0)
    }

    /// The text of an error. If the daemon has rejected one row of this batch, it names that row's line in `sheet`.
    pub fn error_text(&self, error: &ClientError, sheet: &SheetArgs) -> String {
        if let ClientError::Rejected { index: Some(index), detail, .. } = error
            && let Some(line) = self.line(*index)
        {
            let text = detail.split_once(&format!("[{index}]: ")).map_or(detail.as_str(), |(_, text)| text);
            return format!("{}: {}", sheet.place(line), escaped(text));
        }
        error.to_string()
    }

    /// Posts an object whose last field is the list of the rows. `fields` is the JSON before that list.
    pub async fn post<T: DeserializeOwned>(&self, client: &Client, path: &str, fields: &str) -> Result<T, ClientError> {
        let body = [b"{", fields.as_bytes(), b"[", self.json, b"]}"].concat();
        client.ask(Method::POST, &with_user(path), body, BATCH_WAIT).await
    }
}
