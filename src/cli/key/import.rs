//! `spillgate key import`: reads a whole file, has the daemon check all of it, and only then sets the keys.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::fs::File;
use std::io::{self, Read};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use hyper::Method;
use serde_json::json;

use super::args::ImportArgs;
use super::decode::{Mistake, decode};
use super::progress::Progress;
use super::sheet::Sheet;
use crate::cli::client::{Client, ClientError, parse};
use crate::cli::exit::Exit;
use crate::cli::output::Output;
use crate::cli::paging::escape;
use crate::cli::terminal_text::{escaped, printable};
use crate::responses::KeysSet;

/// The largest file. It is enough for all keys that a node can hold.
const FILE_BYTES_MAX: u64 = 1 << 30;
/// The most keys in a request.
const BATCH_KEYS_MAX: usize = 10_000;
/// A batch ends once it has this size. One more key leaves it below the daemon's limit of 1 MiB.
const BATCH_BYTES: usize = 960 << 10;
/// How much longer than usual the daemon may take for a batch.
const BATCH_WAIT: Duration = Duration::from_secs(50);

/// The keys of a file, ready to be sent.
#[derive(Default)]
struct Batches {
    /// The settings of all keys as JSON, each followed by a comma.
    json: Vec<u8>,
    /// For each key, its line and its bytes in `json` without the comma.
    keys: Vec<(usize, Range<usize>)>,
}

impl Batches {
    /// Reads all keys. A key may be repeated only with the same settings.
    fn read(sheet: Sheet<'_>) -> Result<Self, Mistake> {
        let (mut all, mut seen) = (Self::default(), HashMap::new());
        for row in sheet {
            let (line, settings) = row?;
            let json = serde_json::to_vec(&settings).expect("settings are texts and numbers");
            match seen.entry(settings.key) {
                Entry::Vacant(new) => {
                    new.insert(all.keys.len());
                    all.keys.push((line, all.json.len()..all.json.len() + json.len()));
                    all.json.extend(json);
                    all.json.push(b',');
                }
                Entry::Occupied(known) => {
                    let (first, bytes) = all.keys[*known.get()].clone();
                    if all.json[bytes] != json {
                        let text = format!("the key {:?} has other settings on line {first}", printable(known.key()));
                        return Err(Mistake { line, text });
                    }
                }
            }
        }
        Ok(all)
    }

    /// The keys of each request.
    fn each(&self) -> impl Iterator<Item = &[(usize, Range<usize>)]> {
        let mut rest = self.keys.as_slice();
        std::iter::from_fn(move || {
            let start = rest.first()?.1.start;
            let n = rest.partition_point(|(_, bytes)| bytes.start < start + BATCH_BYTES);
            rest.split_off(..n.min(BATCH_KEYS_MAX))
        })
    }

    fn body(&self, batch: &[(usize, Range<usize>)], dry_run: bool) -> Vec<u8> {
        let bytes = batch.first().zip(batch.last()).map_or(0..0, |(first, last)| first.1.start..last.1.end);
        [format!("{{\"dry_run\":{dry_run},\"keys\":[").as_bytes(), &self.json[bytes], b"]}"].concat()
    }
}

pub(super) async fn run(client: &Client, args: &ImportArgs, output: &mut Output<'_>) -> anyhow::Result<Exit> {
    let path = format!("/v1/limits/{}/keys", escape(&args.limit));
    // an unknown limit is reported before a large file is read
    client.get(&format!("{path}?n=1")).await?;
    let batches = read(args)?;
    let post = async |batch, dry_run| {
        parse::<KeysSet>(&client.ask(Method::POST, &path, batches.body(batch, dry_run), BATCH_WAIT).await?)
    };
    let total = batches.keys.len();

    let (mut progress, mut new) = (Progress::new("checked", total), 0);
    for batch in batches.each() {
        let KeysSet { new: more, room, .. } =
            post(batch, true).await.map_err(|error| refusal(error, batch, &args.file))?;
        new += more;
        ensure!(new <= room, "the file has more new keys than the {room} for which the node has room\n{UNCHANGED}");
        progress.add(batch.len());
    }
    drop(progress);

    let (mut progress, mut last) = (Progress::new("set", total), KeysSet::default());
    for batch in batches.each().filter(|_| !args.dry_run) {
        last = post(batch, false).await.map_err(|error| {
            anyhow!("{error}\nat least {} of {total} keys were set: run the import again to set all", progress.done())
        })?;
        progress.add(batch.len());
    }
    drop(progress);

    let (keys, verb) = (if total == 1 { "key" } else { "keys" }, if args.dry_run { "would set" } else { "set" });
    let result = json!({ "set": total, "new": new, "dry_run": args.dry_run });
    output.print_text(&result, &format!("{verb} {total} {keys}, {new} of them new"))?;
    warn_if_in_memory(last.persistent);
    Ok(Exit::Ok)
}

/// Warns if the response to a change says that the node has not saved it.
pub(super) fn warn_if_in_memory(persistent: Option<bool>) {
    if persistent == Some(false) {
        eprintln!("spillgate: this is kept in memory only: set data_dir to have it survive a restart of all nodes");
    }
}

const UNCHANGED: &str = "nothing was changed";

fn name_of(file: &Path) -> String {
    if file == "-" { "standard input".to_owned() } else { file.display().to_string() }
}

fn explain(file: &Path, Mistake { line, text }: Mistake) -> anyhow::Error {
    anyhow!("{}:{line}: {text}\n{UNCHANGED}", name_of(file))
}

fn read(args: &ImportArgs) -> anyhow::Result<Batches> {
    let name = name_of(&args.file);
    let bytes = bytes_of(&args.file).with_context(|| format!("cannot read {name}"))?;
    let decoded = decode(&bytes, args.encoding).map_err(|mistake| explain(&args.file, mistake))?;
    if let Some((line, sample)) = &decoded.guessed {
        let sample = printable(sample);
        eprintln!(
            "spillgate: {name}:{line}: not UTF-8, read as windows-1252: {sample}; if that is wrong, use --encoding"
        );
    }
    Sheet::open(&decoded.text, &args.skip_column)
        .and_then(Batches::read)
        .map_err(|mistake| explain(&args.file, mistake))
}

fn bytes_of(file: &Path) -> io::Result<Vec<u8>> {
    let too_large = || io::Error::other(format!("it has more than {} MiB", FILE_BYTES_MAX >> 20));
    let source: Box<dyn Read> = if file == "-" {
        Box::new(io::stdin())
    } else if file.metadata()?.len() > FILE_BYTES_MAX {
        return Err(too_large());
    } else {
        Box::new(File::open(file)?)
    };
    let mut bytes = Vec::new();
    if source.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(too_large());
    }
    Ok(bytes)
}

/// Names the line of the key that the daemon has refused.
fn refusal(error: ClientError, batch: &[(usize, Range<usize>)], file: &Path) -> anyhow::Error {
    if let ClientError::Refused { index: Some(index), detail, .. } = &error
        && let Some((line, _)) = batch.get(*index)
    {
        let text = escaped(detail.strip_prefix(&format!("keys[{index}]: ")).unwrap_or(detail));
        return explain(file, Mistake { line: *line, text });
    }
    anyhow!("{error}\n{UNCHANGED}")
}
