//! One line of progress on a terminal, which appears once a command has run for a second.

use std::io::{IsTerminal, stderr};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

const DELAY: Duration = Duration::from_secs(1);
const TICK: Duration = Duration::from_millis(250);

/// The line that is on the terminal.
static VISIBLE: Mutex<Option<ProgressBar>> = Mutex::new(None);

fn set_visible(bar: Option<ProgressBar>) {
    *VISIBLE.lock().unwrap_or_else(PoisonError::into_inner) = bar;
}

/// Runs `print` while the line is cleared.
pub(crate) fn without_line<T>(print: impl FnOnce() -> T) -> T {
    let visible = VISIBLE.lock().unwrap_or_else(PoisonError::into_inner).clone();
    match visible {
        Some(bar) => bar.suspend(print),
        None => print(),
    }
}

/// Dropping this clears the line.
pub(crate) struct Progress {
    bar: ProgressBar,
    /// The thread that draws. It ends when the sender is dropped.
    ticker: Option<(mpsc::Sender<()>, JoinHandle<()>)>,
}

impl Progress {
    /// Counts `things`, such as records, up to `total` if that is known.
    pub(crate) fn start(verb: &str, things: &str, total: Option<u64>) -> Self {
        Self::start_if(true, verb, things, total)
    }

    pub(crate) fn start_if(is_wanted: bool, verb: &str, things: &str, total: Option<u64>) -> Self {
        let template = match total {
            Some(_) => "{prefix} [{bar:30}] {human_pos}/{human_len} {msg}, {eta} left",
            None => "{prefix} {human_pos} {msg} in {elapsed}",
        };
        let style = ProgressStyle::with_template(template);
        let style = style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ");
        let bar = ProgressBar::with_draw_target(total, ProgressDrawTarget::hidden());
        let bar =
            bar.with_style(style).with_prefix(verb.to_owned()).with_message(things.to_owned());
        let ticker = (is_wanted && stderr().is_terminal()).then(|| {
            let ((running, stopped), bar) = (mpsc::channel(), bar.clone());
            let draw = move || {
                let is_running =
                    |wait| stopped.recv_timeout(wait) == Err(RecvTimeoutError::Timeout);
                if is_running(DELAY) {
                    bar.set_draw_target(ProgressDrawTarget::stderr());
                    set_visible(Some(bar.clone()));
                    while is_running(TICK) {
                        bar.tick();
                    }
                    set_visible(None);
                    bar.finish_and_clear();
                }
            };
            (running, std::thread::spawn(draw))
        });
        Self { bar, ticker }
    }

    pub(crate) fn advance(&self) {
        if self.ticker.is_some() {
            self.bar.inc(1);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.ticker.take() {
            drop(running);
            drop(thread.join());
        }
    }
}
