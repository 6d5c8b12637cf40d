//! Parsers for the fields of responses. An error is the text for `Error::malformed`.

use std::fmt::Display;
use std::str::FromStr;

use epoch_core::{Epoch, Position};
use epoch_proto::v1;

pub(crate) fn parse<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    text.parse().map_err(|error| format!("{error}"))
}

pub(crate) fn epoch(number: u64) -> Result<Epoch, String> {
    Epoch::new(number).map_err(|error| error.to_string())
}

pub(crate) fn position(position: Option<v1::Position>) -> Result<Position, String> {
    let position = position.ok_or("a grant has no position")?;
    Ok(Position {
        group: position.group,
        term: position.term,
        leader: position.leader,
        index: position.index,
        offset: position.offset,
    })
}
