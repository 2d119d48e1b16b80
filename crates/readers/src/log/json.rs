//! Splits logs with one JSON object on each line. The name of a nested field is its path, like `request.uri`.

use std::borrow::Cow;
use std::collections::HashMap;
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer as _};
use serde_json::value::RawValue;

use super::fields::{Field, Meaning, Names, Values};
use super::search::has;
use super::w3c::{cloudfront_header, is_cloudfront_header};

/// Fields that are nested more deeply are ignored.
const DEPTH_MAX: usize = 8;
/// So are fields with a longer path, in bytes.
const PATH_BYTES_MAX: usize = 256;
/// How many paths are remembered. Clients choose the names of their headers, so there may be any number.
const PATHS_MAX: usize = 10_000;

/// Whether a line begins like an object, or like an array of objects.
pub(super) fn is_json(line: &str) -> bool {
    line.trim_start_matches([' ', '\t', '[', ',']).starts_with('{')
}

/// Whether a line is JSON, or ends with it.
pub(super) fn has_object(line: &str) -> bool {
    is_json(line) || line.contains("{\"") && line.trim_end().ends_with('}')
}

/// The line that Docker's driver `json-file` has put into an object.
pub(super) fn unwrap_docker(line: &str) -> Option<String> {
    let rest = line.strip_prefix("{\"log\":").filter(|rest| rest.contains(",\"stream\":"))?;
    String::deserialize(&mut serde_json::Deserializer::from_str(rest)).ok()
}

/// Reads lines of JSON.
#[derive(Default)]
pub(super) struct JsonLines {
    /// What each path stands for.
    meanings: HashMap<String, PathMeanings, foldhash::fast::RandomState>,
    path: String,
}

struct PathMeanings {
    all: Vec<Meaning>,
    /// Whether the field is a header whose lines form one list.
    is_list: bool,
    is_cloudfront_header: bool,
}

impl PathMeanings {
    fn of(path: &str, names: &Names) -> Self {
        let all = names.meanings(path);
        let is_forwarded = path.rsplit('.').next().is_some_and(|name| name.eq_ignore_ascii_case("forwarded"));
        let is_list = is_forwarded || all.iter().any(|meaning| meaning.field == Field::ForwardedFor);
        Self { all, is_list, is_cloudfront_header: is_cloudfront_header(&path[1..]) }
    }
}

impl JsonLines {
    /// Sets `values` from the object on a line. Text before the object is ignored, except for the time and the
    /// logger in Caddy's format `console`.
    pub fn read(&mut self, line: &str, names: &Names, values: &mut Values) -> Result<(), String> {
        let object = line[line.find('{').unwrap_or(0)..].trim_end_matches([' ', '\t', ',', ']']);
        if !is_json(line)
            && let Some((time, rest)) = line.split_once('\t')
        {
            values.set(&[Meaning::assumed(Field::Time)], time);
            values.set(&[Meaning::assumed(Field::Logger)], rest.split('\t').nth(1).unwrap_or_default());
        }
        self.path.clear();
        Object { lines: self, names, values, depth: 0 }.read(object).map_err(|error| {
            if object == "{" || line.trim_start().starts_with('[') {
                return "each line must be one JSON object; `jq -c '.[]'` converts an array, and `jq -c .` objects on \
                        several lines"
                    .to_owned();
            }
            format!("it is not valid JSON ({})", error.to_string().replace(" line 1", ""))
        })
    }
}

/// A string, borrowed unless it has escapes.
#[derive(Deserialize)]
struct Text<'t>(#[serde(borrow)] Cow<'t, str>);

/// Visits the fields of the object at the current path.
struct Object<'o> {
    lines: &'o mut JsonLines,
    names: &'o Names,
    values: &'o mut Values,
    depth: usize,
}

impl Object<'_> {
    fn read(self, object: &str) -> serde_json::Result<()> {
        let mut parser = serde_json::Deserializer::from_str(object);
        parser.deserialize_map(self)?;
        parser.end()
    }

    fn read_field(&mut self, value: &str) -> serde_json::Result<()> {
        if self.depth == DEPTH_MAX || self.lines.path.len() > PATH_BYTES_MAX {
            return Ok(());
        }
        if value.starts_with('{') {
            return Object { lines: self.lines, names: self.names, values: self.values, depth: self.depth + 1 }
                .read(value);
        }
        let JsonLines { meanings: known, path } = &mut *self.lines;
        if known.len() > PATHS_MAX {
            known.clear();
        }
        let meanings = match known.get(path) {
            Some(meanings) => meanings,
            None => known.entry(path.clone()).or_insert(PathMeanings::of(path, self.names)),
        };
        if meanings.all.is_empty() {
            return Ok(());
        }

        let text =
            if meanings.is_list && value.starts_with('[') { joined_lines(value)?.into() } else { text_of(value)? };
        let text = if meanings.is_cloudfront_header { cloudfront_header(&text).into() } else { text };
        self.values.set(&meanings.all, &text);
        Ok(())
    }
}

/// The text of a value. A number keeps all its digits. Of an array, such as the lines of a header, the first counts.
fn text_of(mut value: &str) -> serde_json::Result<Cow<'_, str>> {
    if value.starts_with('[') {
        value = serde_json::from_str::<Vec<&RawValue>>(value)?.first().map_or("", |first| first.get());
    }
    Ok(match value {
        "null" => "".into(),
        _ if value.starts_with('"') && !has(value, b'\\') => value[1..value.len() - 1].into(),
        _ if value.starts_with('"') => serde_json::from_str::<Text<'_>>(value)?.0,
        _ => value.into(),
    })
}

/// Joins an array with the lines of a header that is a list. The proxy's entry is in the last one that is not empty.
fn joined_lines(array: &str) -> serde_json::Result<String> {
    let lines = serde_json::from_str::<Vec<&RawValue>>(array)?;
    let texts = lines.into_iter().map(|line| text_of(line.get()));
    let mut texts = texts.collect::<serde_json::Result<Vec<_>>>()?;

    texts.retain(|text| !text.is_empty());
    Ok(texts.join(","))
}

impl<'de> Visitor<'de> for Object<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut object: A) -> Result<(), A::Error> {
        let parent_bytes = self.lines.path.len();
        while let Some((Text(name), value)) = object.next_entry::<Text<'de>, &RawValue>()? {
            self.lines.path.truncate(parent_bytes);
            self.lines.path.push('.');
            self.lines.path.push_str(&name);
            self.read_field(value.get()).map_err(serde::de::Error::custom)?;
        }
        Ok(())
    }
}
