//! A recording's file: one JSON object a line.

use std::io::{self, BufRead, Read as _, Write};

use epoch_core::decode_text;

use crate::observation::{Answer, Call, Event, Observation, Request, Start};
use crate::recording::Recording;

/// The longest line that is read, far above the size of any observation. The limit keeps a file
/// that is not a recording from filling the memory.
const LINE_BYTES_MAX: u64 = 1 << 20;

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
        /// The line's number, counted from 1.
        line: usize,
        /// What is wrong with the line.
        why: LineError,
    },
}

/// What is wrong with a line.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "each message describes its variant")]
pub enum LineError {
    #[error("it is 1 MiB or longer, and no entry is")]
    TooLong,
    #[error("it ends in the middle of an entry")]
    CutOff,
    // The parser sees one line at a time, so its own line number is always 1.
    #[error("{}", .0.to_string().replace(" at line 1 column", " at column"))]
    Json(serde_json::Error),
    #[error("the format is {0}, and this version reads formats 1 to {own}", own = Start::FORMAT)]
    Format(u32),
    #[error("a second history starts here; each needs a file of its own")]
    SecondStart,
    #[error("the first event must be \"start\"")]
    NoStart,
    #[error("it follows the \"end\"")]
    AfterEnd,
    #[error("the call returned before it was sent")]
    ReturnedBeforeSent,
    #[error("a successful acquire is \"granted\"")]
    AcquireWithoutGrant,
    #[error("only an acquire can be \"granted\"")]
    GrantWithoutAcquire,
    #[error("the call names no session")]
    NoSession,
    #[error("an open needs both \"task\" and \"attempt\", or neither")]
    HalfAnAttempt,
}

impl Recording {
    /// Reads a recording. Blank lines, CRLF and a byte-order mark are ignored. A last line that was
    /// cut off is ignored too, and the recording then has no `end`.
    ///
    /// # Errors
    /// Fails if a line is not an observation or follows the `end`, if the first line is
    /// not the only `start`, or if the format is unknown.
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
                let why = LineError::TooLong;
                return Err(RecordingError::Line { line, why });
            }
            // Leave invalid bytes to the parser, which knows whether a cut has split a character.
            let decoded = decode_text(&bytes);
            let text = decoded
                .as_deref()
                .map_or(&bytes[..], str::as_bytes)
                .trim_ascii();
            if text.is_empty() {
                continue;
            }
            if let Some(line) = cut_line {
                let why = LineError::CutOff;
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
    /// Any error from writing to `to`.
    pub fn write(&self, mut to: impl Write) -> io::Result<()> {
        for observation in &self.observations {
            serde_json::to_writer(&mut to, observation)?;
            to.write_all(b"\n")?;
        }
        to.flush()
    }
}

/// Parses the observation that follows `before`. Returns `None` if the text is cut off in the
/// middle of the observation.
fn parse(text: &[u8], before: Option<&Event>) -> Result<Option<Observation>, LineError> {
    let is_over = before == Some(&Event::End);
    let observation: Observation = match serde_json::from_slice(text) {
        Ok(observation) => observation,
        Err(error) if error.is_eof() && text.starts_with(b"{") && !is_over => return Ok(None),
        Err(error) => return Err(LineError::Json(error)),
    };
    check_order(&observation.event, before)?;
    if let Event::Call(call) = &observation.event {
        check_call(call, observation.at_us)?;
    }
    Ok(Some(observation))
}

fn check_order(event: &Event, before: Option<&Event>) -> Result<(), LineError> {
    match (before, event) {
        (None, Event::Start(start)) if (1..=Start::FORMAT).contains(&start.format) => Ok(()),
        (None, Event::Start(start)) => Err(LineError::Format(start.format)),
        (None, _) => Err(LineError::NoStart),
        (Some(_), Event::Start(_)) => Err(LineError::SecondStart),
        (Some(Event::End), _) => Err(LineError::AfterEnd),
        (Some(_), _) => Ok(()),
    }
}

fn check_call(call: &Call, returned_us: u64) -> Result<(), LineError> {
    if call.sent_us > returned_us {
        return Err(LineError::ReturnedBeforeSent);
    }
    if let Request::Open { task, attempt, .. } = &call.request
        && task.is_some() != attempt.is_some()
    {
        return Err(LineError::HalfAnAttempt);
    }
    let is_acquire = matches!(call.request, Request::Acquire { .. });
    let is_failed_open = matches!(call.request, Request::Open { .. }) && call.answer != Answer::Ok;
    match call.answer {
        Answer::Ok if is_acquire => Err(LineError::AcquireWithoutGrant),
        Answer::Granted { .. } if !is_acquire => Err(LineError::GrantWithoutAcquire),
        _ if call.session.is_none() && !is_failed_open => Err(LineError::NoSession),
        _ => Ok(()),
    }
}
