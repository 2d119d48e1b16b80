//! The details of a key: why it was last denied, and how much each node grants it.

use std::collections::HashMap;

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Style;
use ratatui::text::Line;
use ratatui::widgets::Paragraph;
use serde_json::Value;

use super::lists::{self, Column, items};
use super::seen::Key;
use crate::cli::terminal_text::{format_millis, format_value};

/// A key that the user has opened.
pub(super) struct Detail {
    pub(super) key: Key,
    known: Value,
    /// What each node had granted when the key was opened. Only the increase since then is comparable, because the
    /// nodes' counters started at different times.
    before: HashMap<String, f64>,
}

impl Detail {
    pub(super) fn new(key: Key) -> Self {
        Self { key, known: Value::Null, before: HashMap::new() }
    }

    pub(super) fn see(&mut self, known: Value) {
        for replica in items(&known["replicas"]) {
            self.before.entry(id(replica)).or_insert_with(|| granted(replica));
        }
        self.known = known;
    }

    fn lines(&self) -> Vec<String> {
        let known = &self.known;
        if known.is_null() {
            return vec!["Asking the node.".to_owned()];
        }
        let why = match known["last_denied"].as_str() {
            Some("over_limit") => "over_limit, there were not enough tokens left",
            Some("unconfirmed") => "unconfirmed, peers that may have tokens did not answer in time",
            Some("partition") => "partition, a peer is silent and the others had too few tokens",
            Some("too_large") => "too_large, the cost was above the capacity",
            Some(_) => "for another reason",
            None => "",
        };
        let why = match &known["last_denied_age_ms"] {
            _ if why.is_empty() => "Not denied at this node.".to_owned(),
            Value::Null => format!("Last denied: {why}."),
            age => format!("Last denied {} ago: {why}.", format_millis(age)),
        };
        let level = known["level"].as_f64().map_or_else(|| "-".to_owned(), |level| format!("{:.0}", level.floor()));
        let mut lines =
            vec![why, format!("Left: {level} of {} on all nodes together.", format_value(&known["capacity"]))];
        if let Some(weight) = known["weight"].as_f64().filter(|_| known["accuracy"] != "gossip") {
            let (own, others) = (weight * 100.0, 100.0 - weight * 100.0);
            lines.push(format!("This node's share of the limit: {own:.0} %, the others': {others:.0} %."));
        }
        lines
    }

    pub(super) fn draw(&self, frame: &mut Frame<'_>, area: Rect, title: Style) {
        let name = Line::styled(
            format!(
                "{} under {}",
                format_value(&self.key.key.as_str().into()),
                format_value(&self.key.limit.as_str().into())
            ),
            title,
        );
        let about: Vec<String> = self.lines().iter().flat_map(|line| wrapped(line, area.width.into())).collect();
        let height = u16::try_from(about.len()).unwrap_or(u16::MAX);
        let parts = Layout::vertical([Constraint::Length(1), Constraint::Max(height), Constraint::Min(0)]).split(area);
        frame.render_widget(name, parts[0]);
        frame.render_widget(Paragraph::new(about.join("\n")), parts[1]);
        let since = |replica: &Value| granted(replica) - self.before.get(&id(replica)).copied().unwrap_or_default();
        let all: f64 = items(&self.known["replicas"]).map(since).sum();
        let row = |replica: &Value| {
            let part = if all > 0.0 { format!("{:.0} %", since(replica) / all * 100.0) } else { "-".to_owned() };
            vec![format_value(&replica["node"]), format!("{:.0}", since(replica)), part]
        };
        let columns = [Column::text("NODE", 12), Column::number("GRANTED", 9), Column::number("PART", 6)];
        let rows = items(&self.known["replicas"]).map(row).collect();
        lists::draw(frame, parts[2], Line::raw("Since you opened it:"), &columns, rows, None);
    }
}

/// Wraps `line` to lines of at most `width` characters. Longer words stay whole.
fn wrapped(line: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in line.split(' ') {
        match lines.last_mut() {
            Some(last) if last.is_empty() => last.push_str(word),
            Some(last) if last.len() + 1 + word.len() <= width => last.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

/// Identifies one run of a node.
fn id(replica: &Value) -> String {
    format!("{}#{}", replica["node"], replica["incarnation"])
}

fn granted(replica: &Value) -> f64 {
    replica["granted"].as_f64().unwrap_or_default()
}
