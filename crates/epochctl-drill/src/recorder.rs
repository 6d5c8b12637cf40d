//! The recording of a drill while it runs.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use epoch_core::Epoch;
use epoch_lab::{Event, Observation, Recording};
use parking_lot::Mutex;
use tokio::sync::watch;

/// A callback that gets each step of a drill as text.
pub(crate) type OnStep = Arc<dyn Fn(&str) + Send + Sync>;

/// Collects a drill's observations. All tasks of the drill share one recorder.
#[derive(Clone)]
pub(crate) struct Recorder {
    begun: Duration,
    recording: Arc<Mutex<Recording>>,
    on_step: OnStep,
    /// The first error of a background task.
    failure: watch::Sender<Option<String>>,
}

/// The error of [`Recorder::expect`]. It ends the drill.
#[derive(Debug)]
struct Unexpected(String);

impl fmt::Display for Unexpected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "expected that {}", self.0)
    }
}

impl Recorder {
    pub(crate) fn new(on_step: OnStep) -> Self {
        Self {
            begun: epoch_os::clock::boot(),
            recording: Arc::default(),
            on_step,
            failure: watch::Sender::new(None),
        }
    }

    pub(crate) fn now_us(&self) -> u64 {
        u64::try_from(epoch_os::clock::since(self.begun).as_micros()).unwrap_or(u64::MAX)
    }

    pub(crate) fn record(&self, event: Event) {
        if matches!(
            event,
            Event::Fault { .. } | Event::Healed { .. } | Event::Expected { .. } | Event::Finding(_)
        ) {
            self.step(&event.to_string());
        }
        // The time is read under the lock, so that the observations are in order.
        let mut recording = self.recording.lock();
        let at_us = self.now_us();
        recording.observations.push(Observation { at_us, event });
    }

    /// Shows what the drill is doing, without recording it.
    pub(crate) fn step(&self, what: &str) {
        (self.on_step)(what);
    }

    pub(crate) fn fault(&self, what: impl Into<String>) {
        self.record(Event::Fault { what: what.into() });
    }

    pub(crate) fn healed(&self, what: impl Into<String>) {
        self.record(Event::Healed { what: what.into() });
    }

    /// If `seen` is `Ok`, records that the expectation `what` held. Otherwise returns an error for
    /// [`Self::failed`] to record.
    pub(crate) fn expect<T>(&self, what: impl Into<String>, seen: Result<T>) -> Result<T> {
        let what = what.into();
        match seen {
            Ok(_) => self.record(Event::Expected {
                what,
                instead: None,
            }),
            Err(error) => return Err(anyhow!("{error:#}").context(Unexpected(what))),
        }
        seen
    }

    /// Records the error that ended a drill.
    pub(crate) fn failed(&self, error: &anyhow::Error) {
        let (what, instead) = match error.downcast_ref() {
            Some(Unexpected(what)) => (what.clone(), error.root_cause().to_string()),
            None => ("the drill runs to its end".to_owned(), format!("{error:#}")),
        };
        let instead = Some(instead);
        self.record(Event::Expected { what, instead });
    }

    /// Returns a background task's value. If the task failed, returns `None` and resolves
    /// [`Self::background_failure`] with the error.
    pub(crate) fn watch_over<T>(&self, result: Result<T>) -> Option<T> {
        result
            .map_err(|error| self.failed_in_background(&error))
            .ok()
    }

    /// Resolves [`Self::background_failure`], unless an earlier error has resolved it.
    pub(crate) fn failed_in_background(&self, error: &anyhow::Error) {
        self.failure.send_modify(|first| {
            first.get_or_insert(format!("{error:#}"));
        });
    }

    /// Resolves when a background task has failed.
    pub(crate) async fn background_failure(&self) -> anyhow::Error {
        let mut failure = self.failure.subscribe();
        let why = failure
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|why| why.clone());
        let what = "the clients work throughout, and keep their sessions";
        anyhow!(why.unwrap_or_default()).context(Unexpected(what.to_owned()))
    }

    pub(crate) fn first_epoch(&self) -> Option<Epoch> {
        let recording = self.recording.lock();
        recording.grants().next().map(|(_, epoch)| epoch)
    }

    /// Takes the observations so far. Later observations are lost.
    pub(crate) fn take(&self) -> Recording {
        std::mem::take(&mut self.recording.lock())
    }
}
