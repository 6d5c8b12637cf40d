//! What the caller has done to `run`, as the watchdog learns it.
//!
//! Invariant: the command gets each signal once. One act of the caller can signal `run`, the witness
//! and the watchdog, one after another, and some of them twice. So the notices are collected in a
//! *round*, which then yields one event for each signal. A round ends with a question to `run` and
//! the witness, so that its result does not depend on when the system lets them run.

use std::collections::VecDeque;
use std::io::{self, Cursor};
use std::time::Duration;

use rustix::process::{Pid, Signal, getpid, getppid, kill_process};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader, Chain, Lines};
use tokio::net::UnixStream;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep_until, timeout};

use crate::supervisor::link::{self, Notice, Report, WatchdogLink};
use crate::supervisor::platform;
use crate::supervisor::signals::{self, CaughtSignals, ECHO, JOB_STOPS};

/// How long a sender such as systemd may take from one process to the next. A signal to `run` alone
/// reaches the command this much later.
const ROUND: Duration = Duration::from_millis(250);

/// How often the watchdog looks at the state of `run`.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);

/// How many looks in a row must find `run` stopped before it counts as frozen. Until then, the
/// witness may yet report that job control has stopped it.
const FROZEN_LOOKS: u32 = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallerEvent {
    Signal(Signal, Reach),
    /// All signals from before [`Caller::settle`] have been reported.
    Settled,
    State(RunState),
    /// `run` has died. Reported once.
    Died,
}

impl CallerEvent {
    fn interruption(self) -> Option<i32> {
        match self {
            Self::Signal(Signal::USR1 | Signal::USR2 | Signal::WINCH, _) => None,
            Self::Signal(signal, _) => Some(signal.as_raw()),
            Self::Died => Some(Signal::KILL.as_raw()),
            Self::Settled | Self::State(_) => None,
        }
    }
}

/// Which processes the sender of a signal has reached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// Only `run`, or the watchdog: a command that signals its parent means `run`.
    Run,
    /// The caller's process group.
    Group,
    /// Every process, as when systemd stops a service.
    All,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunState {
    Running,
    /// Job control has stopped the caller's process group, as after Ctrl-Z.
    Suspended,
    /// `run` was stopped in another way, as by STOP. That counts as a pause of its machine.
    Frozen,
}

/// Which processes have received a signal.
#[derive(Debug, Clone, Copy, Default)]
struct Receivers {
    run: bool,
    witness: bool,
    watchdog: bool,
}

impl Receivers {
    fn reach(self) -> Option<Reach> {
        match (self.run, self.witness, self.watchdog) {
            (true, true, true) => Some(Reach::All),
            (true, true, false) => Some(Reach::Group),
            (false, _, false) => None,
            (true, false, _) | (false, _, true) => Some(Reach::Run),
        }
    }
}

#[derive(Debug)]
struct Round {
    signals: Vec<(Signal, Receivers)>,
    /// When the question is asked, or repeated.
    ask_at: Instant,
    /// Who has answered the question. `None` until it is asked.
    echoes: Option<Receivers>,
    reports_settled: bool,
    is_ignored: bool,
}

type Notices = Lines<BufReader<Chain<Cursor<Vec<u8>>, UnixStream>>>;

/// The watchdog's view of `run`.
#[derive(Debug)]
pub(crate) struct Caller {
    run: i32,
    notices: Notices,
    own_signals: CaughtSignals,
    looks: Interval,
    round: Option<Round>,
    events: VecDeque<CallerEvent>,
    state: RunState,
    stopped_looks: u32,
    /// After a signal of job control, how many more looks may find `run` running before that signal is
    /// forgotten. In an orphaned process group, it stops nothing.
    job_stop_looks: u32,
    has_command: bool,
    has_died: bool,
}

impl Caller {
    /// Catches and unblocks this process's signals. Call it on the thread that starts the command.
    pub(crate) fn new(link: &WatchdogLink) -> io::Result<Self> {
        let own_signals = CaughtSignals::exactly(&link.assignment.caught);
        let own_signals = own_signals.map_err(io::Error::other)?;
        signals::unblock();
        platform::continue_at_parents_death();
        let socket = link.socket.try_clone()?;
        socket.set_nonblocking(true)?;
        let input = Cursor::new(link.read_ahead.clone()).chain(UnixStream::from_std(socket)?);
        let mut looks = interval(LOOK_INTERVAL);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self {
            run: link.assignment.run,
            notices: BufReader::new(input).lines(),
            own_signals,
            looks,
            round: None,
            events: VecDeque::new(),
            state: RunState::Running,
            stopped_looks: 0,
            job_stop_looks: 0,
            has_command: false,
            has_died: false,
        })
    }

    /// The process id of `run`.
    pub(crate) fn id(&self) -> u32 {
        self.run.unsigned_abs()
    }

    pub(crate) fn has_died(&self) -> bool {
        self.has_died
    }

    pub(super) fn state(&self) -> RunState {
        self.state
    }

    /// Waits for a signal that would end a program, and returns its number. The death of `run`
    /// counts as KILL.
    pub(crate) async fn interruption(&mut self) -> i32 {
        loop {
            if let Some(number) = self.next().await.interruption() {
                return number;
            }
        }
    }

    /// Returns an [interruption](Self::interruption) that has been sent so far.
    pub(super) async fn past_interruption(&mut self) -> Option<i32> {
        let is_quiet = self.round.is_none();
        self.settle();
        if is_quiet {
            self.ask();
        }
        loop {
            let event = self.next().await;
            if event == CallerEvent::Settled || event.interruption().is_some() {
                return event.interruption();
            }
        }
    }

    /// Runs `cleanup`. Returns `None` if it takes longer than `limit`, or is interrupted.
    pub(crate) async fn clean_up<T>(
        &mut self,
        limit: Duration,
        cleanup: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            done = timeout(limit, cleanup) => done.ok(),
            _signal = self.interruption() => None,
        }
    }

    /// Records that the command has started, and tells `run`.
    pub(super) fn command_started(&mut self, report: &Report) {
        self.has_command = true;
        self.send(report);
    }

    /// Ignores the signals that have been sent so far. They were meant for the command.
    pub(super) fn command_ended(&mut self) {
        self.events
            .retain(|event| !matches!(event, CallerEvent::Signal(..)));
        self.prolonged_round().is_ignored = true;
    }

    /// Asks for [`CallerEvent::Settled`].
    pub(super) fn settle(&mut self) {
        self.prolonged_round().reports_settled = true;
    }

    /// Waits for the next event. Cancel-safe.
    pub(super) async fn next(&mut self) -> CallerEvent {
        loop {
            if let Some(event) = self.events.pop_front() {
                return event;
            }
            if self.has_died {
                return std::future::pending().await;
            }
            let ask_at = self.round.as_ref().map(|round| round.ask_at);
            tokio::select! {
                biased;
                number = self.own_signals.next() => {
                    self.received(number, |by| by.watchdog = true);
                }
                line = self.notices.next_line() => {
                    match line.ok().flatten().and_then(|line| serde_json::from_str(&line).ok()) {
                        Some(Notice::Run(number)) => self.received(number, |by| by.run = true),
                        Some(Notice::Witness(number)) => self.witnessed(number),
                        None => self.died(),
                    }
                }
                _ = self.looks.tick() => self.look(),
                () = sleep_until(ask_at.unwrap_or_else(Instant::now)), if ask_at.is_some() => {
                    self.ask();
                }
            }
        }
    }

    fn witnessed(&mut self, number: i32) {
        match Signal::from_named_raw(number) {
            Some(signal) if JOB_STOPS.contains(&signal) => self.job_stop_looks = FROZEN_LOOKS,
            _ => self.received(number, |by| by.witness = true),
        }
    }

    fn received(&mut self, number: i32, mark: fn(&mut Receivers)) {
        if number == ECHO.as_raw() {
            return self.echoed(mark);
        }
        let Some(signal) = signals::passed_on().find(|signal| signal.as_raw() == number) else {
            return;
        };
        let mut known = self.round.iter_mut().flat_map(|round| &mut round.signals);
        if let Some((_, receivers)) = known.find(|(known, _)| *known == signal) {
            return mark(receivers);
        }
        let mut receivers = Receivers::default();
        mark(&mut receivers);
        self.prolonged_round().signals.push((signal, receivers));
    }

    /// Begins a round if there is none, and gives it its whole time from now on.
    fn prolonged_round(&mut self) -> &mut Round {
        let ask_at = Instant::now() + ROUND;
        let round = self.round.get_or_insert_with(|| Round {
            signals: Vec::new(),
            ask_at,
            echoes: None,
            reports_settled: false,
            is_ignored: false,
        });
        (round.ask_at, round.echoes) = (ask_at, None);
        round
    }

    fn ask(&mut self) {
        if let Some(round) = &mut self.round {
            round.ask_at = Instant::now() + ROUND;
            round.echoes.get_or_insert_default();
        }
        // A stopped `run` reads nothing, and its questions would fill the link.
        if self.stopped_looks == 0 {
            self.send(&Report::Ask);
        }
    }

    fn echoed(&mut self, mark: fn(&mut Receivers)) {
        let is_complete = |round: &mut Round| {
            round.echoes.as_mut().is_some_and(|echoes| {
                mark(echoes);
                echoes.run && echoes.witness
            })
        };
        let round = self.round.take_if(is_complete);
        let Some(round) = round.filter(|round| !round.is_ignored) else {
            return;
        };
        for (signal, receivers) in round.signals {
            let event = |reach| CallerEvent::Signal(signal, reach);
            self.events.extend(receivers.reach().map(event));
        }
        if round.reports_settled {
            self.events.push_back(CallerEvent::Settled);
        }
    }

    fn look(&mut self) {
        // The link stays open after the death of `run` if the witness is stopped.
        let Some(run) = getppid().filter(|parent| Pid::as_raw_pid(*parent) == self.run) else {
            return self.died();
        };
        self.stopped_looks = match platform::is_stopped(run) {
            true => self.stopped_looks.saturating_add(1),
            false => 0,
        };
        let state = match self.stopped_looks {
            0 => {
                self.job_stop_looks = self.job_stop_looks.saturating_sub(1);
                RunState::Running
            }
            _ if !self.has_command => {
                // Stop too, so as not to take a scope. `run` continues this process.
                _ = kill_process(getpid(), Signal::STOP);
                return;
            }
            _ if self.job_stop_looks > 0 => RunState::Suspended,
            FROZEN_LOOKS.. => RunState::Frozen,
            _ => self.state,
        };
        if state != self.state {
            self.state = state;
            self.events.push_back(CallerEvent::State(state));
        }
    }

    fn died(&mut self) {
        self.has_died = true;
        self.events.push_back(CallerEvent::Died);
    }

    fn send(&mut self, report: &Report) {
        let (_, socket) = self.notices.get_ref().get_ref().get_ref();
        link::send(socket, report);
    }
}
