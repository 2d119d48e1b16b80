//! The details of a key: why it was last denied, and how much each node grants it.

use std::collections::HashMap;

use ratatui::Frame;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::Style;
use ratatui::text::Line;
use ratatui::widgets::Paragraph;

use super::seen::Key;
use super::table::{self, Column};
use crate::cli::terminal_text::{format_millis, printable};
use crate::responses::{self, Replica};

/// A key that the user has opened.
pub(super) struct Detail {
    pub(super) key: Key,
    /// `None` until the node has responded.
    known: Option<responses::Key>,
    /// What each node had granted when the key was opened. Only the increase since then is comparable, because the
    /// nodes' counters started at different times.
    before: HashMap<(String, u64), u64>,
}

impl Detail {
    pub(super) fn new(key: Key) -> Self {
        Self { key, known: None, before: HashMap::new() }
    }

    pub(super) fn see(&mut self, known: Option<responses::Key>) {
        for replica in known.iter().flat_map(|known| &known.replicas) {
            self.before.entry(id(replica)).or_insert(replica.granted);
        }
        self.known = known;
    }

    fn lines(&self) -> Vec<String> {
        let Some(known) = &self.known else { return vec!["Asking the node.".to_owned()] };

        let why = match known.last_denied.as_deref() {
            Some("over_limit") => "over_limit, there were not enough tokens left",
            Some("unconfirmed") => "unconfirmed, peers that may have tokens did not respond in time",
            Some("partition") => "partition, a peer is silent and the others had too few tokens",
            Some("too_large") => "too_large, the cost was above the capacity",
            Some(_) => "for another reason",
            None => "",
        };
        let why = match (&known.banned_until, known.last_denied_age_ms) {
            (Some(until), _) => format!("Banned until {}.", printable(until)),
            _ if why.is_empty() => "Not denied at this node.".to_owned(),
            (_, None) => format!("Last denied: {why}."),
            (_, Some(age)) => format!("Last denied {} ago: {why}.", format_millis(age as f64)),
        };

        let left = format!("Left: {:.0} of {} on all nodes together.", known.level.floor(), known.capacity);
        let mut lines = vec![why, left];
        lines.extend((known.waiting > 0).then(|| format!("Requests that wait at this node: {}.", known.waiting)));
        if known.accuracy != "gossip"
            && let Some(weight) = known.weight
        {
            let own = weight * 100.0;
            let others = 100.0 - weight * 100.0;
            lines.push(format!("This node's share of the limit: {own:.0} %, the others': {others:.0} %."));
        }
        lines
    }

    pub(super) fn draw(&self, frame: &mut Frame<'_>, area: Rect, title: Style) {
        let width = usize::from(area.width);
        let name = format!("{} under {}", printable(&self.key.key), printable(&self.key.limit));
        let name = Line::styled(table::cut(name, width), title);
        let about: Vec<String> =
            self.lines().iter().flat_map(|line| wrapped(line, width)).map(|line| table::cut(line, width)).collect();
        let height = u16::try_from(about.len()).unwrap_or(u16::MAX);
        let parts = Layout::vertical([Constraint::Length(1), Constraint::Max(height), Constraint::Min(0)]).split(area);
        frame.render_widget(name, parts[0]);
        frame.render_widget(Paragraph::new(about.join("\n")), parts[1]);
        let replicas = self.known.as_ref().map_or(&[][..], |known| &known.replicas);
        let since = |replica: &Replica| {
            replica.granted as f64 - self.before.get(&id(replica)).copied().unwrap_or_default() as f64
        };
        let all: f64 = replicas.iter().map(since).sum();
        let row = |replica: &Replica| {
            let part = if all > 0.0 { format!("{:.0} %", since(replica) / all * 100.0) } else { "-".to_owned() };
            vec![printable(&replica.node), format!("{:.0}", since(replica)), part]
        };
        let columns = [Column::text("NODE", 12), Column::number("GRANTED", 9), Column::number("PART", 6)];
        let rows = replicas.iter().map(row).collect();
        table::draw(frame, parts[2], Line::raw("Since you opened it:"), &columns, rows, None);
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
fn id(replica: &Replica) -> (String, u64) {
    (replica.node.clone(), replica.incarnation)
}
