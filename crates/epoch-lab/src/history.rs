//! What the clients and resources saw during a run, and its file: one JSON object a line.

use std::io::{self, BufRead, Read as _, Write};

use epoch_core::{Certificate, Epoch, RequestId, SessionId, without_bom};

use crate::entry::{Answer, Call, Entry, Event, Request, Start};
use crate::promise::Violation;
use crate::record::AdmissionKind;

/// Far above any entry. It keeps a file that is no history from filling the memory.
const LINE_BYTES_MAX: u64 = 1 << 20;

/// The entries of a run, in the order in which they were recorded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// The entries.
    pub entries: Vec<Entry>,
}

/// Why a file is not a history.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    /// Reading failed.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// The file has no entry.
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

impl History {
    /// Reads a history. Blank lines, CRLF and a byte-order mark are ignored.
    ///
    /// # Errors
    /// A line is no entry, or the first one is not the only `start`, or is of another format.
    pub fn read(mut from: impl BufRead) -> Result<Self, HistoryError> {
        let mut entries = Vec::new();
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
                return Err(HistoryError::Line { line, why });
            }
            let text = without_bom(&bytes).trim_ascii();
            if !text.is_empty() {
                let entry = parse(text, entries.is_empty());
                entries.push(entry.map_err(|why| HistoryError::Line { line, why })?);
            }
        }
        match entries.is_empty() {
            true => Err(HistoryError::Empty),
            false => Ok(Self { entries }),
        }
    }

    /// Writes the history.
    ///
    /// # Errors
    /// Those of `to`.
    pub fn write(&self, mut to: impl Write) -> io::Result<()> {
        for entry in &self.entries {
            serde_json::to_writer(&mut to, entry)?;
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
        self.entries.push(Entry { at_us, event });
    }

    /// Records a write or barrier that the resource admitted after all entries so far.
    pub fn admitted(&mut self, certificate: &Certificate, kind: AdmissionKind) {
        let event = Event::Admitted {
            resource: "the resource".to_owned(),
            kind,
            scope: certificate.scope().clone(),
            incarnation: certificate.incarnation(),
            epoch: certificate.epoch(),
        };
        let at_us = self.end_us();
        self.entries.push(Entry { at_us, event });
    }

    /// Adds another client's entries.
    pub fn append(&mut self, mut other: Self) {
        self.entries.append(&mut other.entries);
    }

    /// Checks P1 to P6, as far as the entries allow.
    ///
    /// # Errors
    /// The first broken promise.
    pub fn check(&self) -> Result<(), Violation> {
        let judged = crate::judge::promises(self);
        judged.into_iter().try_for_each(|promise| promise.result)
    }

    /// Every call, with the time at which it returned.
    pub fn calls(&self) -> impl Iterator<Item = (u64, &Call)> {
        calls(&self.entries)
    }

    /// The time and the epoch of every successful acquire, repeats included.
    pub fn grants(&self) -> impl Iterator<Item = (u64, Epoch)> {
        self.calls().filter_map(|(at_us, call)| match call.answer {
            Answer::Granted { epoch, .. } => Some((at_us, epoch)),
            _ => None,
        })
    }

    /// The time of the latest entry.
    #[must_use]
    pub fn end_us(&self) -> u64 {
        self.entries
            .iter()
            .map(|entry| entry.at_us)
            .max()
            .unwrap_or(0)
    }

    /// The start and end of each time with a fault. One that was never healed lasts to the end.
    #[must_use]
    pub fn faults(&self) -> Vec<(u64, u64)> {
        let (mut spans, mut since) = (Vec::new(), None);
        for entry in &self.entries {
            match entry.event {
                Event::Fault { .. } => since = since.or(Some(entry.at_us)),
                Event::Healed { .. } => spans.extend(since.take().map(|from| (from, entry.at_us))),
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

pub(crate) fn calls(entries: &[Entry]) -> impl Iterator<Item = (u64, &Call)> {
    entries.iter().filter_map(|entry| match &entry.event {
        Event::Call(call) => Some((entry.at_us, call)),
        _ => None,
    })
}

fn parse(text: &[u8], is_first: bool) -> Result<Entry, String> {
    let entry: Entry = serde_json::from_slice(text).map_err(|error| match error.is_eof() {
        true => "it ends in the middle of an entry".to_owned(),
        // The parser sees one line at a time, so its own line number is always 1.
        false => error.to_string().replace(" at line 1 column", " at column"),
    })?;
    let why = match (&entry.event, is_first) {
        (Event::Start(Start { format, .. }), true) if *format != Start::FORMAT => {
            let own = Start::FORMAT;
            return Err(format!(
                "the format is {format}, and this version reads format {own}"
            ));
        }
        (Event::Start(_), true) => return Ok(entry),
        (Event::Start(_), false) => "a second history starts here; each needs a file of its own",
        (_, true) => "the first event must be \"start\"",
        (Event::Call(call), _) => match (&call.request, &call.answer) {
            _ if call.sent_us > entry.at_us => "the call returned before it was sent",
            (Request::Open { .. }, Answer::Ok) | (_, Answer::Granted { .. })
                if call.session.is_none() =>
            {
                "the call names no session"
            }
            (Request::Acquire { .. }, Answer::Ok) => "a successful acquire is \"granted\"",
            (Request::Acquire { .. }, _) => return Ok(entry),
            (_, Answer::Granted { .. }) => "only an acquire can be \"granted\"",
            _ => return Ok(entry),
        },
        _ => return Ok(entry),
    };
    Err(why.to_owned())
}
