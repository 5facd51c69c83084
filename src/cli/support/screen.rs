//! A full-screen terminal display that is restored on exit.

use std::io::{Write, stdout};

use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use crate::cli::support::exit::{Exit, Failure};

/// Rows assumed if the terminal does not report its size.
const ROWS_DEFAULT: usize = 24;

/// Switches to the alternate screen, hides the cursor and disables line wrapping. Truncating long
/// lines is left to the terminal, which knows the width of each character.
const ENTER: &str = "\x1b[?1049h\x1b[?25l\x1b[?7l";

/// Restores line wrapping, the cursor and the normal screen.
const LEAVE: &str = "\x1b[?7h\x1b[?25h\x1b[?1049l";

/// Moves the cursor to the top left.
const HOME: &str = "\x1b[H";

/// Clears the rest of the line.
const CLEAR_LINE: &str = "\x1b[K";

/// Clears the rest of the screen.
const CLEAR_REST: &str = "\x1b[J";

/// Renders up to `rows` lines over the previous frame. An additional line would scroll the first
/// line off the screen.
#[must_use]
pub fn page(lines: &[String], rows: usize) -> String {
    let shown: Vec<String> =
        lines.iter().take(rows).map(|it| format!("{it}{CLEAR_LINE}")).collect();
    format!("{HOME}{}{CLEAR_REST}", shown.join("\n"))
}

#[must_use]
pub fn rows() -> usize {
    let size = rustix::termios::tcgetwinsize(stdout());
    size.ok().map(|size| usize::from(size.ws_row)).filter(|it| *it > 0).unwrap_or(ROWS_DEFAULT)
}

/// Holds the alternate screen. The terminal is restored on drop or on a signal.
#[derive(Debug)]
pub struct Screen;

impl Screen {
    pub fn enter() -> Result<Self, Failure> {
        let failed = |error| Failure::other(format!("cannot listen for ctrl-c: {error}"));
        let mut signals = Signals::new([SIGINT, SIGTERM, SIGHUP]).map_err(failed)?;
        let listen = move || {
            if let Some(signal) = signals.forever().next() {
                // Hold the lock until exit, so that no other thread writes.
                let mut stdout = stdout().lock();
                stdout.write_all(LEAVE.as_bytes()).ok();
                stdout.flush().ok();
                let exit = if signal == SIGINT { Exit::Interrupted } else { Exit::Terminated };
                std::process::exit(i32::from(exit.code()));
            }
        };
        let thread = std::thread::Builder::new().name("screen signals".into()).spawn(listen);
        thread.map_err(failed)?;
        write_stdout(ENTER)?;
        Ok(Self)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        write_stdout(LEAVE).ok();
    }
}

fn write_stdout(text: &str) -> Result<(), Failure> {
    let mut stdout = stdout().lock();
    let written = stdout.write_all(text.as_bytes()).and_then(|()| stdout.flush());
    written.map_err(|error| Failure::stdout(&error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_fits_the_screen_without_a_trailing_newline() {
        let lines = ["head", "one", "two"].map(String::from);
        assert_eq!(page(&lines, 2), "\x1b[Hhead\x1b[K\none\x1b[K\x1b[J");
        assert_eq!(page(&lines, 24).matches('\n').count(), 2);
    }
}
