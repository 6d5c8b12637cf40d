//! What the clients and resources saw during a run, and its file: one JSON object a line.

use std::io::{self, BufRead, Read as _, Write};

use epoch_core::{Certificate, Epoch, RequestId, SessionId, without_bom};

use crate::judge;
use crate::observation::{Answer, Call, Event, Observation, Request, Start};
use crate::promise::Violation;
use crate::record::AdmissionKind;

/// Far above any observation. It keeps a file that is no recording from filling the memory.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// The observations of a run, in the order in which they were recorded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recording {
    /// The observations.
    pub observations: Vec<Observation>,
}

/// Why a file is not a recording.
#[derive(Debug, thiserror::Error)]
pub enum RecordingError {
    /// Reading failed.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// The file has no observation.
    #[error("it is empty")]
    Empty,
    /// A line is wrong.
    #[error("line {line}: {why}")]
    Line {
        /// Its number, from 1.
        line: usize,
        /// What is wrong with it.
        why: String,
    },
}

/// The start and end of one call, on a monotonic clock that all clients share.
#[derive(Debug, Clone, Copy)]
pub struct CallSpan {
    /// When the call was sent.
    pub sent_ns: u64,
    /// When the answer arrived.
    pub returned_ns: u64,
}

impl Recording {
    /// Reads a recording. Blank lines, CRLF and a byte-order mark are ignored. So is a last line that
    /// was cut off, which leaves the recording without its end.
    ///
    /// # Errors
    /// A line is no observation or follows the `end`. The first one is not the only `start`, or is of
    /// an unknown format.
    pub fn read(mut from: impl BufRead) -> Result<Self, RecordingError> {
        let mut observations = Vec::<Observation>::new();
        let mut cut_line = None;
        let mut bytes = Vec::new();
        for line in 1.. {
            bytes.clear();
            if from
                .by_ref()
                .take(LINE_BYTES_MAX)
                .read_until(b'\n', &mut bytes)?
                == 0
            {
                break;
            }
            if bytes.len() as u64 == LINE_BYTES_MAX {
                let why = "it is 1 MiB or longer, and no entry is".to_owned();
                return Err(RecordingError::Line { line, why });
            }
            let text = without_bom(&bytes).trim_ascii();
            if text.is_empty() {
                continue;
            }
            if let Some(line) = cut_line {
                let why = "it ends in the middle of an entry".to_owned();
                return Err(RecordingError::Line { line, why });
            }
            let before = observations.last().map(|observation| &observation.event);
            match parse(text, before).map_err(|why| RecordingError::Line { line, why })? {
                Some(observation) => observations.push(observation),
                None => cut_line = Some(line),
            }
        }
        match observations.is_empty() && cut_line.is_none() {
            true => Err(RecordingError::Empty),
            false => Ok(Self { observations }),
        }
    }

    /// Writes the recording.
    ///
    /// # Errors
    /// Those of `to`.
    pub fn write(&self, mut to: impl Write) -> io::Result<()> {
        for observation in &self.observations {
            serde_json::to_writer(&mut to, observation)?;
            to.write_all(b"\n")?;
        }
        to.flush()
    }

    /// Records a successful acquire. The caller has verified the certificate.
    pub fn acquired(
        &mut self,
        certificate: &Certificate,
        session: SessionId,
        request_id: RequestId,
        span: CallSpan,
    ) {
        let event = Event::Call(Call {
            sent_us: span.sent_ns / 1_000,
            session: Some(session.hash()),
            request: Request::Acquire {
                scope: certificate.scope().clone(),
                request_id,
                waits: false,
            },
            answer: Answer::Granted {
                incarnation: certificate.incarnation(),
                epoch: certificate.epoch(),
                position: certificate.claims().position(),
                certificate_fault: None,
            },
        });
        let at_us = span.returned_ns / 1_000;
        self.observations.push(Observation { at_us, event });
    }

    /// Records a write or barrier that the resource admitted after all observations so far.
    pub fn admitted(&mut self, certificate: &Certificate, kind: AdmissionKind) {
        let event = Event::Admitted {
            resource: "the resource".to_owned(),
            kind,
            scope: certificate.scope().clone(),
            incarnation: certificate.incarnation(),
            epoch: certificate.epoch(),
        };
        let at_us = self.end_us();
        self.observations.push(Observation { at_us, event });
    }

    /// Adds another client's observations.
    pub fn append(&mut self, mut other: Self) {
        self.observations.append(&mut other.observations);
    }

    /// Checks P1 to P6, as far as the observations allow.
    ///
    /// # Errors
    /// The first broken promise.
    pub fn check(&self) -> Result<(), Violation> {
        let judged = judge::promises(self, &judge::lives(self));
        judged.into_iter().try_for_each(|promise| promise.result)
    }

    pub(crate) fn has_end(&self) -> bool {
        self.observations
            .last()
            .is_some_and(|last| last.event == Event::End)
    }

    /// Whether every call is recorded. A drill that is interrupted or meets a surprise drops the
    /// calls that are under way, and so does a file that is cut off.
    pub(crate) fn is_whole(&self) -> bool {
        let is_surprise = |observation: &Observation| matches!(&observation.event, Event::Expected { instead, .. } if instead.is_some());
        self.has_end() && !self.observations.iter().any(is_surprise)
    }

    /// Every call, with the time at which it returned.
    pub fn calls(&self) -> impl Iterator<Item = (u64, &Call)> {
        calls(&self.observations)
    }

    /// The time and the epoch of every successful acquire, repeats included.
    pub fn grants(&self) -> impl Iterator<Item = (u64, Epoch)> {
        self.calls().filter_map(|(at_us, call)| match call.answer {
            Answer::Granted { epoch, .. } => Some((at_us, epoch)),
            _ => None,
        })
    }

    /// The time of the latest observation.
    #[must_use]
    pub fn end_us(&self) -> u64 {
        self.observations
            .iter()
            .map(|observation| observation.at_us)
            .max()
            .unwrap_or(0)
    }

    /// The start and end of each time with a fault. One that was never healed lasts to the end.
    #[must_use]
    pub fn faults(&self) -> Vec<(u64, u64)> {
        let mut spans = Vec::new();
        let mut since = None;
        for observation in &self.observations {
            match observation.event {
                Event::Fault { .. } => since = since.or(Some(observation.at_us)),
                Event::Healed { .. } => {
                    spans.extend(since.take().map(|from| (from, observation.at_us)))
                }
                _ => {}
            }
        }
        spans.extend(since.map(|from| (from, self.end_us())));
        spans
    }

    /// The start and end of each time between two successive grants.
    #[must_use]
    pub fn gaps(&self) -> Vec<(u64, u64)> {
        let mut times: Vec<_> = self.grants().map(|(at_us, _)| at_us).collect();
        times.sort_unstable();
        times
            .iter()
            .copied()
            .zip(times.iter().copied().skip(1))
            .collect()
    }

    /// The highest epoch that was granted.
    #[must_use]
    pub fn highest_epoch(&self) -> Option<Epoch> {
        self.grants().map(|(_, epoch)| epoch).max()
    }
}

pub(crate) fn calls(observations: &[Observation]) -> impl Iterator<Item = (u64, &Call)> {
    observations
        .iter()
        .filter_map(|observation| match &observation.event {
            Event::Call(call) => Some((observation.at_us, call)),
            _ => None,
        })
}

/// The observation after `before`. `None` if the text stops in the middle of it.
fn parse(text: &[u8], before: Option<&Event>) -> Result<Option<Observation>, String> {
    let is_over = before == Some(&Event::End);
    let observation: Observation = match serde_json::from_slice(text) {
        Ok(observation) => observation,
        Err(error) if error.is_eof() && text.starts_with(b"{") && !is_over => return Ok(None),
        // The parser sees one line at a time, so its own line number is always 1.
        Err(error) => return Err(error.to_string().replace(" at line 1 column", " at column")),
    };
    let why = match (&observation.event, before) {
        (Event::Start(Start { format, .. }), None) if !(1..=Start::FORMAT).contains(format) => {
            let own = Start::FORMAT;
            return Err(format!(
                "the format is {format}, and this version reads formats 1 to {own}"
            ));
        }
        (Event::Start(_), None) => return Ok(Some(observation)),
        (Event::Start(_), _) => "a second history starts here; each needs a file of its own",
        (_, None) => "the first event must be \"start\"",
        _ if is_over => "it follows the \"end\"",
        (Event::Call(call), _) => match (&call.request, &call.answer) {
            _ if call.sent_us > observation.at_us => "the call returned before it was sent",
            (Request::Acquire { .. }, Answer::Ok) => "a successful acquire is \"granted\"",
            (request, Answer::Granted { .. }) if !matches!(request, Request::Acquire { .. }) => {
                "only an acquire can be \"granted\""
            }
            (Request::Open { .. }, answer) if *answer != Answer::Ok => {
                return Ok(Some(observation));
            }
            _ if call.session.is_none() => "the call names no session",
            _ => return Ok(Some(observation)),
        },
        _ => return Ok(Some(observation)),
    };
    Err(why.to_owned())
}
