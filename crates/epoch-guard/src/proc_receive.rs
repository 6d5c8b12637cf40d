//! This module implements the protocol between `git receive-pack` and its `proc-receive` hook: see
//! githooks(5). It exists for `epochctl` and its fuzz target, and is not a stable interface.

use std::io::{self, Read, Write};

/// The most input that the hook reads, which is enough for a push of half a million refs.
const INPUT_BYTES_MAX: u64 = 64 << 20;

/// One ref of a push.
#[derive(Debug)]
pub struct RefUpdate {
    /// The ref's name.
    pub name: String,
    /// The name's bytes as git sent them, which need not be UTF-8.
    exact: Vec<u8>,
    /// The object id that the pusher expects. `None` creates the ref.
    pub old: Option<String>,
    /// The new object id. `None` deletes the ref.
    pub new: Option<String>,
}

/// The part of a push that git gives to the hook.
#[derive(Debug)]
pub struct Push {
    /// Whether git will update all refs in one transaction.
    pub is_atomic: bool,
    /// The refs that `receive.procReceiveRefs` covers.
    pub updates: Vec<RefUpdate>,
    options: Vec<Vec<u8>>,
}

impl Push {
    /// Agrees on the version, and reads the push.
    pub fn receive(input: &mut impl Read, output: &mut impl Write) -> io::Result<Self> {
        let input = &mut input.take(INPUT_BYTES_MAX);
        let greeting = read_section(input)?.concat();
        let is_atomic = greeting
            .split(|byte| b"\0 \n".contains(byte))
            .any(|capability| capability == b"atomic");
        write_section(output, [b"version=1\0push-options".to_vec()])?;
        let updates = read_section(input)?
            .iter()
            .map(|line| update(line))
            .collect::<Option<_>>();
        let updates = updates.ok_or(io::ErrorKind::InvalidData)?;
        Ok(Self {
            is_atomic,
            updates,
            options: read_section(input)?,
        })
    }

    /// Returns the text after `prefix`, for each push option that begins with `prefix`.
    pub fn option<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        self.options
            .iter()
            .filter_map(move |option| str::from_utf8(option).ok()?.strip_prefix(prefix))
    }

    /// Refuses every ref, or hands every ref back to git.
    pub fn answer(&self, output: &mut impl Write, refusal: Option<&str>) -> io::Result<()> {
        let lines = self.updates.iter().flat_map(|update| match refusal {
            Some(reason) => vec![[b"ng ", &*update.exact, b" ", reason.as_bytes()].concat()],
            None => vec![
                [b"ok ", &*update.exact].concat(),
                b"option fall-through".to_vec(),
            ],
        });
        write_section(output, lines)
    }
}

fn update(line: &[u8]) -> Option<RefUpdate> {
    let mut words = line.splitn(3, |byte| *byte == b' ');
    let mut id = || {
        let bytes = hex::decode(words.next()?).ok()?;
        Some(
            bytes
                .iter()
                .any(|byte| *byte != 0)
                .then(|| hex::encode(bytes)),
        )
    };
    let old = id()?;
    let new = id()?;
    let exact = words.next()?.to_vec();
    // Git checks ref names only later. If this name had a space, git would apply its answer to
    // another ref.
    let name = String::from_utf8_lossy(&exact).into_owned();
    exact.iter().all(|byte| *byte > b' ').then_some(RefUpdate {
        name,
        exact,
        old,
        new,
    })
}

/// Reads packets up to the next flush packet. Each packet begins with its length in four hex
/// digits.
fn read_section(input: &mut impl Read) -> io::Result<Vec<Vec<u8>>> {
    let mut lines = Vec::new();
    loop {
        let mut digits = [0; 4];
        let mut length = [0; 2];
        input.read_exact(&mut digits)?;
        hex::decode_to_slice(digits, &mut length).map_err(io::Error::other)?;
        let mut line = match u16::from_be_bytes(length) {
            0 => return Ok(lines),
            1..4 => return Err(io::ErrorKind::InvalidData.into()),
            length => vec![0; usize::from(length - 4)],
        };
        input.read_exact(&mut line)?;
        lines.push(line);
    }
}

fn write_section(
    output: &mut impl Write,
    lines: impl IntoIterator<Item = Vec<u8>>,
) -> io::Result<()> {
    for line in lines {
        write!(output, "{:04x}", line.len() + 4)?;
        output.write_all(&line)?;
    }
    output.write_all(b"0000")?;
    output.flush()
}
