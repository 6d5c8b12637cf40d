//! Runs two requests in a chosen order of their steps.
//!
//! Only one request is let go at a time. Its step is over when it reaches its next pause point,
//! ends, or is seen to wait for the other's lock. So the order does not depend on timing.

use std::panic::{self, AssertUnwindSafe};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use super::bench::{PATIENCE, POLL, now, panicked};
use super::resource::{Answer, Failure, Pause, Request, Resource};

/// How often a request is sent again. Each conflict lets the other request take a step.
const CONFLICTS_MAX: usize = 1_000;

enum Event {
    Paused,
    /// Paused before it is sent again.
    Conflict,
    Ended(Result<Answer, Failure>),
}

#[derive(PartialEq, Eq)]
enum Status {
    /// In a step, or waiting for a lock.
    Running,
    Paused,
    Ended(Answer),
}

/// Two requests, numbered 0 and 1, each on a thread of its own. Dropping it lets them run free.
pub(super) struct Schedule<'a> {
    resource: &'a dyn Resource,
    events: Receiver<(usize, Event)>,
    permits: [Sender<()>; 2],
    statuses: [Status; 2],
    conflict: bool,
    /// The steps so far: `a` and `b` for the requests, and `!` after one that waited or conflicted.
    pub(super) trace: String,
}

impl<'a> Schedule<'a> {
    /// Starts both requests, pauses them before their first step, and hands them to `drive`.
    pub(super) fn run<T>(
        resource: &'a dyn Resource,
        requests: [&Request; 2],
        drive: impl FnOnce(&mut Self) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        thread::scope(|threads| {
            let (sender, events) = mpsc::channel();
            let permits = [0, 1].map(|who| {
                let (permit, permits) = mpsc::channel();
                let sender = sender.clone();
                threads.spawn(move || act(resource, requests[who], who, sender, permits));
                permit
            });
            let mut schedule = Self {
                resource,
                events,
                permits,
                statuses: [Status::Running, Status::Running],
                conflict: false,
                trace: String::new(),
            };
            schedule.settle()?;
            drive(&mut schedule)
        })
    }

    /// The request's answer, once it has ended.
    pub(super) fn answer(&self, who: usize) -> Option<&Answer> {
        match &self.statuses[who] {
            Status::Ended(answer) => Some(answer),
            Status::Running | Status::Paused => None,
        }
    }

    /// Lets one request take one step. Returns false if it has ended or needs the other to move.
    pub(super) fn step(&mut self, who: usize) -> Result<bool, Failure> {
        if self.statuses[who] != Status::Paused {
            return Ok(false);
        }
        self.statuses[who] = Status::Running;
        self.conflict = false;
        self.permits[who].send(())?;
        self.settle()?;
        self.trace.push(['a', 'b'][who]);
        if self.conflict || self.statuses[who] == Status::Running {
            self.trace.push('!');
            return Ok(false);
        }
        Ok(self.statuses[who] == Status::Paused)
    }

    /// Waits until no request runs, or the only one that does waits for the paused one's lock.
    fn settle(&mut self) -> Result<(), Failure> {
        let start = now();
        while self.statuses.contains(&Status::Running) {
            if let Ok((who, event)) = self.events.recv_timeout(POLL) {
                self.conflict |= matches!(event, Event::Conflict);
                self.statuses[who] = match event {
                    Event::Paused | Event::Conflict => Status::Paused,
                    Event::Ended(answer) => Status::Ended(answer?),
                };
            } else if self.statuses.contains(&Status::Paused) && self.resource.waiting()? > 0 {
                break;
            } else if start.elapsed() > PATIENCE {
                let advice = "check that `waiting` counts a request that waits for a lock";
                return Err(format!("a step took over {PATIENCE:?}; {advice}").into());
            }
        }
        Ok(())
    }
}

/// One request's thread. When the schedule is gone, sending and receiving fail, and nothing pauses.
fn act(
    resource: &dyn Resource,
    request: &Request,
    who: usize,
    events: Sender<(usize, Event)>,
    permits: Receiver<()>,
) {
    let (reports, permits) = (events.clone(), Mutex::new(permits));
    let stop = Arc::new(move |event| {
        let permits = permits.lock().unwrap_or_else(PoisonError::into_inner);
        reports.send((who, event)).is_ok() && permits.recv().is_ok()
    });
    let pause: Pause = {
        let stop = Arc::clone(&stop);
        Arc::new(move || _ = stop(Event::Paused))
    };
    let send = || {
        pause();
        for _ in 0..CONFLICTS_MAX {
            match resource.send(request, Arc::clone(&pause))? {
                Answer::Conflict if stop(Event::Conflict) => {}
                answer => return Ok(answer),
            }
        }
        Err(format!("a request met {CONFLICTS_MAX} conflicts in a row").into())
    };
    let answer =
        panic::catch_unwind(AssertUnwindSafe(send)).unwrap_or_else(|panic| Err(panicked(&*panic)));
    drop(events.send((who, Event::Ended(answer))));
}
