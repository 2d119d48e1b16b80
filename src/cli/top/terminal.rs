//! Takes over the terminal for the screen, and restores it however the process ends.

use std::io::{self, IsTerminal as _};
use std::thread;

use ratatui::DefaultTerminal;
use ratatui::crossterm::event::{self, Event};
use tokio::sync::mpsc;

use super::screen::Screen;

/// How many events may wait to be handled.
const EVENTS: usize = 64;

/// # Errors
/// Standard output is no terminal.
pub(super) fn check() -> anyhow::Result<()> {
    let hint = "`spillgate top` needs one; `spillgate status` prints the same once";
    anyhow::ensure!(io::stdout().is_terminal(), "standard output is no terminal: {hint}");
    Ok(())
}

/// The terminal while it shows the screen.
pub(super) struct Terminal(DefaultTerminal);

impl Terminal {
    /// Takes over the terminal. After this, a panic restores it before printing its message.
    pub(super) fn open() -> io::Result<Self> {
        ratatui::try_init().map(Self).inspect_err(|_| restore())
    }

    pub(super) fn draw(&mut self, screen: &mut Screen) -> io::Result<()> {
        self.0.draw(|frame| screen.draw(frame)).map(|_| ())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // a panic has restored the terminal already, and its message must stay
        if !thread::panicking() {
            let _ = self.0.show_cursor();
            restore();
        }
    }
}

/// Restores the terminal. An error means that it is closed, so there is nothing to restore.
fn restore() {
    let _ = ratatui::try_restore();
}

/// The user's input. A thread reads it until the process ends.
pub(super) fn events() -> io::Result<mpsc::Receiver<io::Result<Event>>> {
    let (sender, events) = mpsc::channel(EVENTS);
    thread::Builder::new().name("keys".to_owned()).spawn(move || read_events(&sender))?;
    Ok(events)
}

fn read_events(sender: &mpsc::Sender<io::Result<Event>>) {
    loop {
        let event = event::read();
        let is_over = event.is_err();
        if sender.blocking_send(event).is_err() || is_over {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::num::NonZeroU16;

    use super::*;

    /// The panic hook applies to the whole process, so the test runs in a process of its own.
    #[test]
    fn a_panic_restores_the_terminal_before_its_message() {
        let (mut pty, pts) = pty_process::blocking::open().unwrap();
        pty.resize(pty_process::Size::new(100, 200)).unwrap();
        let command = pty_process::blocking::Command::new(std::env::current_exe().unwrap());
        let arguments = ["--exact", "--ignored", "--nocapture", "cli::top::terminal::tests::in_a_process_that_panics"];
        let mut child = command.args(arguments).spawn(pts).unwrap();
        let [rows, columns] = [100, 200].map(|n| NonZeroU16::new(n).unwrap());
        let mut parser = vt100::Parser::new(rows, columns, 0);
        let mut bytes = [0; 4096];
        // an error marks the end: no process has the terminal open any more
        while let Ok(n @ 1..) = pty.read(&mut bytes) {
            parser.process(&bytes[..n]);
        }
        assert!(!child.wait().unwrap().success());
        let screen = parser.screen();
        assert!(screen.contents().contains("on the screen"), "{}", screen.contents());
        assert!(!screen.alternate_screen() && !screen.hide_cursor());
    }

    #[test]
    #[ignore = "started by a_panic_restores_the_terminal_before_its_message"]
    fn in_a_process_that_panics() {
        let mut terminal = Terminal::open().unwrap();
        terminal.0.hide_cursor().unwrap();
        panic!("on the screen");
    }
}
