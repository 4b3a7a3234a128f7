//! Reads single key presses from the terminal, with which the user controls the demonstration
//! `evermint dev`.

use std::io::Read;

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::sync::mpsc;

/// A key that does something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Press {
    /// `k`
    Kill,
    /// `q`
    Quit,
}

/// A terminal that delivers each key at once. Dropping this restores the terminal's settings.
pub(super) struct Keyboard {
    /// The terminal's settings before line buffering and echo were turned off.
    before: Termios,
    pressed: mpsc::Receiver<Press>,
}

impl Keyboard {
    /// Reads keys from standard input; returns no keyboard if that is not a terminal.
    pub(super) fn listen() -> Option<Self> {
        let (send, pressed) = mpsc::channel(4);
        let stdin = std::io::stdin();
        let before = tcgetattr(&stdin).ok()?;
        let mut single = before.clone();
        single.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
        tcsetattr(&stdin, OptionalActions::Now, &single).ok()?;
        // A read of standard input cannot be cancelled: the thread ends with the process.
        std::thread::spawn(move || {
            for byte in std::io::stdin().lock().bytes() {
                let press = match byte {
                    Ok(b'k' | b'K') => Press::Kill,
                    Ok(b'q' | b'Q') => Press::Quit,
                    Ok(_) => continue,
                    Err(_) => return,
                };
                if send.blocking_send(press).is_err() {
                    return;
                }
            }
        });
        Some(Self { before, pressed })
    }

    /// Returns `None` at the end of the input.
    pub(super) async fn next(&mut self) -> Option<Press> {
        self.pressed.recv().await
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        // A failure leaves the terminal as it is; nothing else can be done.
        let _ = tcsetattr(std::io::stdin(), OptionalActions::Now, &self.before);
    }
}
