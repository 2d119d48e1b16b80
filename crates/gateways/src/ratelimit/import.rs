//! Converts files of envoyproxy/ratelimit to limits and rules of a configuration. Comments point out what has no
//! equivalent.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};

use spillgate_core::rate::Rate;

use super::build::{self, limit_name, rate_of};
use super::file::{Descriptor, read};
use super::{Domains, FileError};
use crate::{PathPattern, RuleLimit};

/// The converted files. Displays them as TOML.
#[derive(Default)]
pub struct Import {
    limits: String,
    /// The rules by name.
    rules: BTreeMap<String, Found>,
    /// Validates the files, also in combination.
    domains: Domains,
}

#[derive(Default)]
struct Found {
    /// The conditions under which a gateway should use the rule; empty if it always should.
    only: Vec<String>,
    /// The entries of the rule's `limits`, with comments.
    counted: String,
}

/// The settings of a rule, collected from its descriptor and those above it.
#[derive(Default)]
struct Way {
    /// Parts of the key.
    parts: Vec<String>,
    method: Option<String>,
    path: Option<String>,
    /// Conditions that only the gateway can check.
    only: Vec<String>,
    notes: Vec<String>,
}

impl Import {
    /// Adds a file. Returns warnings about what has no effect.
    ///
    /// # Errors
    /// [`FileError`], if the file is invalid.
    pub fn add(&mut self, text: &str) -> Result<Vec<FileError>, FileError> {
        let file = read(text)?;
        build::add(&mut self.domains, &file)?;
        self.descriptors(&mut vec![file.domain], &mut Vec::new(), &file.descriptors);
        Ok(file.warnings)
    }

    fn descriptors<'d>(&mut self, place: &mut Vec<String>, way: &mut Vec<&'d Descriptor>, all: &'d [Descriptor]) {
        for descriptor in all {
            place.push(descriptor.place());
            way.push(descriptor);
            self.rule(place, way);
            self.descriptors(place, way, &descriptor.descriptors);
            place.pop();
            way.pop();
        }
    }

    fn rule(&mut self, place: &[String], descriptors: &[&Descriptor]) {
        let name = limit_name(place);
        let Some((last, limit)) = descriptors.last().and_then(|last| Some((last, last.rate_limit.as_ref()?))) else {
            return;
        };
        self.limit(&name, last, rate_of(limit).expect("the file has been validated"));
        let mut way = Way::default();
        descriptors.iter().for_each(|descriptor| way.add(descriptor));
        if last.quota_mode {
            way.notes.push("quota_mode has no equivalent: it denies by itself".to_owned());
        }
        if !limit.replaces.is_empty() {
            way.notes.push("replaces has no equivalent: those that it names count as well".to_owned());
        }
        let rule = if way.only.is_empty() { limit_name(&place[..1]) } else { name.clone() };
        let found = self.rules.entry(rule).or_default();
        for note in &way.notes {
            writeln!(found.counted, "  # {note}").expect("writing to a String cannot fail");
        }
        writeln!(found.counted, "  {{ limit = {}{} }},", quote(&name), way.settings())
            .expect("writing to a String cannot fail");
        found.only = way.only;
    }

    fn limit(&mut self, name: &str, descriptor: &Descriptor, rate: Option<Rate>) {
        let (algorithm, rate) = match rate {
            Some(rate) => ("algorithm = \"fixed-window\"\n", rate),
            None => ("", Rate::UNLIMITED),
        };
        let enforce = if descriptor.shadow_mode { "enforce = false\n" } else { "" };
        let name = quote(name);
        write!(self.limits, "[[limit]]\nname = {name}\n{algorithm}rate = \"{rate}\"\n{enforce}\n")
            .expect("writing to a String cannot fail");
    }
}

impl Way {
    fn add(&mut self, descriptor: &Descriptor) {
        let key = descriptor.key.trim_start_matches(':');
        let value = Some(descriptor.value.as_str()).filter(|value| !value.is_empty());
        let is_pattern = value.is_some_and(|value| value.contains('*'));

        // the file's author chooses the keys, and Istio's examples have `PATH`
        let known = key.to_ascii_lowercase().replace('-', "_");
        match (known.as_str(), value) {
            ("remote_address" | "masked_remote_address", None) => self.parts.push("address".to_owned()),
            ("path", Some(path)) if path.starts_with(['/', '*']) && PathPattern::problem(path).is_none() => {
                self.path = Some(path.to_owned());
                // each matching path has a counter of its own, unless they share one
                if is_pattern && !descriptor.share_threshold {
                    self.parts.push("path".to_owned());
                }
            }
            ("method", Some(method)) if RuleLimit::method_error(method).is_none() => {
                self.method = Some(method.to_owned())
            }
            ("path" | "method", None) => self.parts.push(known.clone()),
            ("host" | "authority", None) => self.parts.push("host".to_owned()),
            (_, None) => {
                let words: Vec<_> = key.split(|c: char| !c.is_ascii_alphanumeric()).filter(|w| !w.is_empty()).collect();
                let header = format!("header:{}", if words.is_empty() { "x-key".to_owned() } else { words.join("-") });
                self.notes.push(format!("{header} is a guess: name the header that {} is made of", quote(key)));
                self.parts.push(header);
            }
            (_, Some(value)) => self.only.push(format!("{} is {}", quote(key), quote(value))),
        }

        for (is_set, what) in
            [(descriptor.has_metric, "a metric for each value"), (descriptor.has_metadata, "metadata")]
        {
            if is_set {
                self.notes.push(format!("{what} has no equivalent"));
            }
        }
    }

    /// The settings that follow the limit's name in the rule's inline table.
    fn settings(&self) -> String {
        // the default key would be the client's address
        let parts = if self.parts.is_empty() { vec!["text:all".to_owned()] } else { self.parts.clone() };
        let list = |texts: &[String]| texts.iter().map(|text| quote(text)).collect::<Vec<_>>().join(", ");
        let mut settings = match parts.as_slice() {
            [one] => format!(", key = [{}]", quote(one)),
            parts => format!(", key = [[{}]]", list(parts)),
        };
        if let Some(method) = &self.method {
            settings += &format!(", method = [{}]", quote(method));
        }
        if let Some(path) = &self.path {
            settings += &format!(", path = {}", quote(path));
        }
        settings
    }
}

/// Quotes text so that it is valid in TOML.
fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string().replace('\u{7f}', "\\u007f")
}

impl fmt::Display for Import {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.limits)?;
        if self.rules.values().any(|found| found.counted.lines().count() > 1) {
            f.write_str(
                "# Of rules that match one request, ratelimit counts the first alone; here all of them count.\n\n",
            )?;
        }
        for (name, Found { only, counted }) in &self.rules {
            if !only.is_empty() {
                writeln!(f, "# For a gateway to ask only where {}.", only.join(" and "))?;
            }
            writeln!(f, "[[rule]]\nname = {}\nlimits = [\n{counted}]\n", quote(name))?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn imported(files: &[&str]) -> String {
        let mut import = Import::default();
        files.iter().for_each(|file| assert_eq!(import.add(file), Ok(Vec::new())));
        import.to_string()
    }

    #[test]
    fn supported_descriptors_are_imported_as_limits_and_rules() {
        let text = imported(&["domain: edge
descriptors:
  - key: remote_address
    rate_limit: { unit: minute, requests_per_unit: 60 }
    descriptors:
      - key: path
        value: /files/*
        shadow_mode: true
        rate_limit: { unit: month, requests_per_unit: 5 }
"]);
        let expected = r#"[[limit]]
name = "edge:remote_address"
algorithm = "fixed-window"
rate = "60/m"

[[limit]]
name = "edge:remote_address:path__files__.HASH"
algorithm = "fixed-window"
rate = "5/30d"
enforce = false

# Of rules that match one request, ratelimit counts the first alone; here all of them count.

[[rule]]
name = "edge"
limits = [
  { limit = "edge:remote_address", key = ["address"] },
  { limit = "edge:remote_address:path__files__.HASH", key = [["address", "path"]], path = "/files/*" },
]

"#;
        let hash = &text[text.find("files__.").unwrap() + 8..][..8];
        assert_eq!(text, expected.replace("HASH", hash));
    }

    #[test]
    fn unsupported_settings_are_imported_as_comments() {
        let one = |key: &str, more: &str| {
            format!(
                "domain: edge\ndescriptors:\n  - key: {key}\n    {more}\n    rate_limit: {{ unit: day, requests_per_unit: 1, replaces: [{{ name: x }}] }}\n"
            )
        };
        let text = imported(&[
            &one("api_key", "quota_mode: true"),
            &one("plan", "value: \"a\\nb\""),
            &one("x", "metadata: {}"),
        ]);

        for part in [
            "  # header:api-key is a guess: name the header that \"api_key\" is made of\n",
            "  # quota_mode has no equivalent",
            "  # replaces has no equivalent",
            "  # metadata has no equivalent",
            "# For a gateway to ask only where \"plan\" is \"a\\nb\".\n[[rule]]\nname = \"edge:plan_a_b.",
            "key = [\"text:all\"]",
        ] {
            assert!(text.contains(part), "{part} in {text}");
        }
        assert!(
            text.lines().all(|line| line.is_empty() || line.starts_with(['#', '[', ' ', ']', 'n', 'a', 'r', 'l'])),
            "{text}"
        );
    }

    #[test]
    fn the_case_of_a_known_key_does_not_matter() {
        for (key, part) in [("PATH", "path"), ("Method", "method"), ("HOST", "host"), ("Remote-Address", "address")] {
            let limit = "rate_limit: { unit: day, requests_per_unit: 2 }";
            let text = imported(&[&format!("domain: a\ndescriptors: [{{ key: {key}, {limit} }}]")]);
            assert!(text.contains(&format!("key = [\"{part}\"]")), "{text}");
        }
    }

    #[test]
    fn the_import_rejects_an_invalid_file() {
        assert_eq!(Import::default().add("domain: a\ndescriptors: [{}]").unwrap_err().line, 2);
    }
}
