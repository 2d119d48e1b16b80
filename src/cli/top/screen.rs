//! The content of the screen, and how key presses change it.

use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::layout::{Constraint, Layout, Rect};
use ratatui::style::{Color, Style};
use ratatui::text::Line;
use spillgate_core::view::PeerState;
use spillgate_text::{escaped, format_millis, printable};

use super::detail::Detail;
use super::lists::Kind;
use super::seen::{Key, NodeState};
use super::table::cut;
use crate::cli::client::ClientError;

/// The smallest window, in columns and rows, that shows the lists in a grid.
const GRID: (u16, u16) = (150, 16);
/// The smallest height that shows all lists below each other. A smaller window shows only the one with the focus.
const STACK_HEIGHT: u16 = 24;

pub(super) struct Screen {
    seen: NodeState,
    /// Why the last query failed, if it did.
    away: Option<String>,
    /// The index in [`Kind::ALL`] of the list that has the focus.
    focus: usize,
    /// The selected row of each list.
    chosen: [usize; Kind::ALL.len()],
    detail: Option<Detail>,
    has_colors: bool,
}

impl Screen {
    pub(super) const fn new(seen: NodeState, has_colors: bool) -> Self {
        Self { seen, away: None, focus: 0, chosen: [0; Kind::ALL.len()], detail: None, has_colors }
    }

    /// Updates the screen with the result of a query. If the query failed, the figures before it stay.
    pub(super) fn see(&mut self, seen: Result<NodeState, ClientError>) {
        let mut seen = match seen {
            Ok(seen) => seen,
            Err(error) => {
                self.away = Some(escaped(&error.to_string()));
                return;
            }
        };
        if let (Some(detail), Some((key, known))) = (&mut self.detail, seen.opened.take())
            && detail.key == key
        {
            detail.see(known);
        }
        for (i, (kind, chosen)) in Kind::ALL.iter().zip(&mut self.chosen).enumerate() {
            let rows = kind.rows(&seen).len();
            // the selected key stays selected if it has moved to another row
            let key = if i == self.focus { kind.key(&self.seen, *chosen) } else { None };
            let moved = key.and_then(|key| (0..rows).find(|row| kind.key(&seen, *row).as_ref() == Some(&key)));
            *chosen = moved.unwrap_or(*chosen).min(rows.saturating_sub(1));
        }
        self.focus = Kind::shown(&seen).into_iter().rfind(|index| *index <= self.focus).unwrap_or(0);
        self.seen = seen;
        self.away = None;
    }

    /// The key that the user has opened.
    pub(super) fn opened(&self) -> Option<Key> {
        self.detail.as_ref().map(|detail| detail.key.clone())
    }

    pub(super) fn press(&mut self, key: KeyCode) {
        let kind = Kind::ALL[self.focus];
        let last = kind.rows(&self.seen).len().saturating_sub(1);
        let lists = Kind::shown(&self.seen);
        let place = lists.partition_point(|index| *index < self.focus);
        let row = &mut self.chosen[self.focus];

        match key {
            KeyCode::Esc | KeyCode::Enter | KeyCode::Backspace if self.detail.is_some() => self.detail = None,
            _ if self.detail.is_some() => {}
            KeyCode::Enter => self.detail = kind.key(&self.seen, *row).map(Detail::new),
            KeyCode::Up | KeyCode::Char('k') => *row = row.saturating_sub(1),
            KeyCode::Down | KeyCode::Char('j') => *row = (*row + 1).min(last),
            KeyCode::Home => *row = 0,
            KeyCode::End => *row = last,
            KeyCode::Tab | KeyCode::Right | KeyCode::Char('l') => self.focus = lists[(place + 1) % lists.len()],
            KeyCode::BackTab | KeyCode::Left | KeyCode::Char('h') => {
                self.focus = lists[(place + lists.len() - 1) % lists.len()]
            }
            _ => {}
        }
    }

    pub(super) fn draw(&mut self, frame: &mut Frame<'_>) {
        let notes = self.notes();
        let rows =
            [Constraint::Length(1), Constraint::Length(notes.len() as u16), Constraint::Min(0), Constraint::Length(1)];
        let parts = Layout::vertical(rows).split(frame.area());
        let width = usize::from(frame.area().width);
        frame.render_widget(Line::styled(cut(self.head(), width), Style::new().bold()), parts[0]);
        for (note, row) in notes.into_iter().zip(parts[1].rows()) {
            frame.render_widget(Line::styled(cut(note, width), self.colored(Color::Red).bold()), row);
        }
        match &self.detail {
            Some(detail) => detail.draw(frame, parts[2], self.title()),
            None => self.draw_lists(frame, parts[2]),
        }
        frame.render_widget(Line::raw(self.help(frame.area().width)), parts[3]);
    }

    fn draw_lists(&self, frame: &mut Frame<'_>, area: Rect) {
        let window = frame.area();
        let shown = Kind::shown(&self.seen);
        let lists = shown.len();

        let areas: Vec<(usize, Rect)> = if window.width >= GRID.0 && window.height >= GRID.1 {
            let bands = Layout::vertical(vec![Constraint::Fill(1); lists.div_ceil(2)]).split(area);
            let side_by_side = |(i, band): (usize, &Rect)| {
                Layout::horizontal(vec![Constraint::Fill(1); (lists - 2 * i).min(2)]).spacing(2).split(*band).to_vec()
            };
            shown.into_iter().zip(bands.iter().enumerate().flat_map(side_by_side)).collect()
        } else if window.height >= STACK_HEIGHT {
            shown
                .into_iter()
                .zip(Layout::vertical(vec![Constraint::Fill(1); lists]).split(area).iter().copied())
                .collect()
        } else {
            vec![(self.focus, area)]
        };
        for (i, area) in areas {
            let chosen = (i == self.focus).then_some(self.chosen[i]);
            Kind::ALL[i].draw(frame, area, &self.seen, chosen, self.title());
        }
    }

    /// The first line: the node's name and state, whether Redis decides, the cluster and the uptime.
    fn head(&self) -> String {
        let cluster = &self.seen.cluster;
        let decides = match cluster.mode.as_str() {
            "redis" => "Redis decides",
            "memcached" => "Memcached decides",
            "degraded" if !cluster.memcached.is_empty() => "a Memcached server fails",
            "degraded" => "decides itself, Redis is down",
            _ => "decides itself",
        };
        let name = cluster.cluster.as_ref().map(|name| format!(", cluster {}", printable(name))).unwrap_or_default();
        let node = printable(&cluster.node);
        let state = printable(cluster.state.as_str());
        let uptime = format_millis(cluster.uptime_ms as f64);
        format!("{node}: {state}, {decides}{name}, up {uptime}")
    }

    /// Warnings: the figures are old, nodes are silent, or limits are off.
    fn notes(&self) -> Vec<String> {
        let age = || format_millis(self.seen.at.elapsed().as_millis() as f64);
        let away = self.away.as_ref().map(|reason| format!("No response, figures are {} old: {reason}", age()));
        let silent = self.seen.cluster.members.iter().filter(|member| member.is(PeerState::Silent));
        let silent: Vec<String> = silent.map(|member| printable(&member.node)).collect();
        let silent = (!silent.is_empty()).then(|| format!("Silent: {}", silent.join(", ")));

        let off: Vec<String> = self.seen.off.iter().map(|off| printable(&off.limit)).collect();
        let off = (!off.is_empty()).then(|| format!("Switched off: {}", off.join(", ")));
        away.into_iter().chain(silent).chain(off).collect()
    }

    fn help(&self, width: u16) -> &'static str {
        match (&self.detail, width >= 70) {
            (Some(_), _) => "Esc back  q quit",
            (None, true) => "Tab next list  Up/Down choose  Enter why a key was denied  q quit",
            (None, false) => "Tab list  Enter why denied  q quit",
        }
    }

    fn title(&self) -> Style {
        self.colored(Color::Cyan).bold()
    }

    fn colored(&self, color: Color) -> Style {
        if self.has_colors { Style::new().fg(color) } else { Style::new() }
    }
}
