//! A terminal for a program. Tests can read its screen and type into it.

use std::num::NonZeroU16;
use std::sync::{Arc, Mutex};

use pty_process::{OwnedWritePty, Size};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::process::Child;
use tokio::time::timeout;

use crate::daemon::{DEADLINE, until};

pub struct Terminal {
    parser: Arc<Mutex<vt100::Parser>>,
    keys: OwnedWritePty,
    child: Child,
}

impl Terminal {
    /// Runs the shell script `script` on a terminal with this many columns and rows.
    pub fn run(script: &str, (columns, rows): (u16, u16), variables: &[(&str, &str)]) -> Self {
        let (pty, pts) = pty_process::open().unwrap();
        pty.resize(Size::new(rows, columns)).unwrap();
        let mut command = pty_process::Command::new("sh").args(["-c", script]).env("TERM", "xterm-256color");
        let own = |name: &str| name.starts_with("SPILLGATE_") || name == "NO_COLOR";
        for (name, _) in std::env::vars_os().filter(|(name, _)| own(&name.to_string_lossy())) {
            command = command.env_remove(name);
        }
        let child = command.envs(variables.iter().copied()).kill_on_drop(true).spawn(pts).unwrap();
        let parser = vt100::Parser::new(size(rows), size(columns), 0);
        let parser = Arc::new(Mutex::new(parser));
        let (mut reading, keys) = pty.into_split();
        let into = parser.clone();
        tokio::spawn(async move {
            let mut bytes = [0; 4096];
            // an error means that no process has the terminal open any more
            while let Ok(n @ 1..) = reading.read(&mut bytes).await {
                into.lock().unwrap().process(&bytes[..n]);
            }
        });
        Self { parser, keys, child }
    }

    pub async fn press(&mut self, keys: &str) {
        self.keys.write_all(keys.as_bytes()).await.unwrap();
    }

    pub fn resize(&self, (columns, rows): (u16, u16)) {
        self.parser.lock().unwrap().screen_mut().set_size(size(rows), size(columns));
        self.keys.resize(Size::new(rows, columns)).unwrap();
    }

    /// The text on the screen.
    pub fn text(&self) -> String {
        self.parser.lock().unwrap().screen().contents()
    }

    /// Whether anything on the screen has another colour than the terminal's default.
    pub fn has_colors(&self) -> bool {
        let parser = self.parser.lock().unwrap();
        let screen = parser.screen();
        let (rows, columns) = screen.size();
        let mut cells =
            (0..rows.get()).flat_map(|row| (0..columns.get()).filter_map(move |column| screen.cell(row, column)));
        cells.any(|cell| cell.fgcolor() != vt100::Color::Default || cell.bgcolor() != vt100::Color::Default)
    }

    /// Whether a program uses the alternate screen or hides the cursor.
    pub fn is_taken(&self) -> bool {
        let parser = self.parser.lock().unwrap();
        parser.screen().alternate_screen() || parser.screen().hide_cursor()
    }

    /// Waits until all these texts are on the screen.
    pub async fn shows(&self, parts: &[&str]) {
        let shown = async {
            until("it is on the screen", async || {
                let text = self.text();
                parts.iter().all(|part| text.contains(part))
            })
            .await;
        };
        // shows the screen if that takes too long
        if timeout(DEADLINE - DEADLINE / 10, shown).await.is_err() {
            panic!("{parts:?} is not on the screen:\n{}", self.text());
        }
    }

    pub async fn ended(&mut self) {
        assert!(timeout(DEADLINE, self.child.wait()).await.expect("it ends").unwrap().success(), "{}", self.text());
    }
}

fn size(n: u16) -> NonZeroU16 {
    NonZeroU16::new(n).unwrap()
}
