//! Runs two requests in a chosen order of their steps.
//!
//! Only one request runs at a time. Its step is over when it reaches its next pause point, ends, or
//! waits for the other's lock. So the order does not depend on timing.

use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;

use parking_lot::Mutex;

use super::harness::{POLL_INTERVAL, WAIT_MAX, now, panicked};
use super::resource::{Answer, Failure, Pause, Request, Resource};

/// The most times that a request is resent after a conflict. Each conflict lets the other request
/// take a step.
const CONFLICTS_MAX: usize = 1_000;

enum StepEvent {
    Paused,
    /// Paused before it is sent again.
    Conflict,
    Ended(Result<Answer, Failure>),
}

#[derive(PartialEq, Eq)]
enum StepStatus {
    /// The request is in a step, or waiting for a lock.
    Running,
    Paused,
    Ended(Answer),
}

/// Runs two requests, numbered 0 and 1, each on its own thread. Once the schedule is dropped, the
/// requests run without pauses.
pub(super) struct StepSchedule<'a> {
    resource: &'a dyn Resource,
    events: Receiver<(usize, StepEvent)>,
    permits: [Sender<()>; 2],
    statuses: [StepStatus; 2],
    conflict: bool,
    /// The steps taken so far. `a` is a step of request 0, and `b` a step of request 1. A `!`
    /// follows a step that waited for a lock or ended in a conflict.
    pub(super) trace: String,
}

impl<'a> StepSchedule<'a> {
    /// Starts both requests, pauses them before their first step, and hands them to `drive`.
    pub(super) fn run<T>(
        resource: &'a dyn Resource,
        requests: [&Request; 2],
        drive: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        thread::scope(|threads| {
            let (sender, events) = mpsc::channel();
            let permits = [0, 1].map(|index| {
                let (permit, permits) = mpsc::channel();
                let sender = sender.clone();
                threads
                    .spawn(move || run_request(resource, requests[index], index, sender, permits));
                permit
            });
            let mut schedule = Self {
                resource,
                events,
                permits,
                statuses: [StepStatus::Running, StepStatus::Running],
                conflict: false,
                trace: String::new(),
            };
            schedule.settle()?;
            drive(&mut schedule)
        })
    }

    /// The request's answer, once it has ended.
    pub(super) fn answer(&self, index: usize) -> Option<&Answer> {
        match &self.statuses[index] {
            StepStatus::Ended(answer) => Some(answer),
            StepStatus::Running | StepStatus::Paused => None,
        }
    }

    /// Lets one request take one step. Returns false if that request has ended, or cannot continue
    /// until the other request takes a step.
    pub(super) fn step(&mut self, index: usize) -> Result<bool, Failure> {
        if self.statuses[index] != StepStatus::Paused {
            return Ok(false);
        }
        self.statuses[index] = StepStatus::Running;
        self.conflict = false;
        self.permits[index].send(())?;
        self.settle()?;
        self.trace.push(['a', 'b'][index]);
        if self.conflict || self.statuses[index] == StepStatus::Running {
            self.trace.push('!');
            return Ok(false);
        }
        Ok(self.statuses[index] == StepStatus::Paused)
    }

    /// Waits until no request is running, or the only running request is blocked on the paused
    /// request's lock.
    fn settle(&mut self) -> Result<(), Failure> {
        let start = now();
        while self.statuses.contains(&StepStatus::Running) {
            if let Ok((index, event)) = self.events.recv_timeout(POLL_INTERVAL) {
                self.conflict |= matches!(event, StepEvent::Conflict);
                self.statuses[index] = match event {
                    StepEvent::Paused | StepEvent::Conflict => StepStatus::Paused,
                    StepEvent::Ended(answer) => StepStatus::Ended(answer?),
                };
            } else if self.statuses.contains(&StepStatus::Paused) && self.resource.waiting()? > 0 {
                break;
            } else if start.elapsed() > WAIT_MAX {
                let advice = "check that `waiting` counts a request that waits for a lock";
                return Err(format!("a step took over {WAIT_MAX:?}; {advice}").into());
            }
        }
        Ok(())
    }
}

/// Runs one request on this thread. Once the schedule is dropped, both channels are closed, and the
/// request continues without pauses.
fn run_request(
    resource: &dyn Resource,
    request: &Request,
    index: usize,
    events: Sender<(usize, StepEvent)>,
    permits: Receiver<()>,
) {
    let reports = events.clone();
    let permits = Mutex::new(permits);
    let stop = Arc::new(move |event| {
        let permits = permits.lock();
        reports.send((index, event)).is_ok() && permits.recv().is_ok()
    });
    let pause: Pause = {
        let stop = Arc::clone(&stop);
        Arc::new(move || _ = stop(StepEvent::Paused))
    };
    let send = || {
        pause();
        for _ in 0..CONFLICTS_MAX {
            match resource.send(request, Arc::clone(&pause))? {
                Answer::Conflict if stop(StepEvent::Conflict) => {}
                answer => return Ok(answer),
            }
        }
        Err(format!("a request met {CONFLICTS_MAX} conflicts in a row").into())
    };
    let answer =
        panic::catch_unwind(AssertUnwindSafe(send)).unwrap_or_else(|panic| Err(panicked(&*panic)));
    drop(events.send((index, StepEvent::Ended(answer))));
}
