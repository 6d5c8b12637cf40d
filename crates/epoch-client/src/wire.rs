//! Parsers for the fields of responses.

use std::str::FromStr;

use epoch_core::{Epoch, IdError, NameError, Position};
use epoch_proto::v1;

/// What is wrong with a node's answer. `Error::malformed` adds the name of the RPC.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    #[error(transparent)]
    Id(#[from] IdError),
    #[error(transparent)]
    Name(#[from] NameError),
    #[error("a grant has no position")]
    NoPosition,
    #[error("it has no TTL")]
    NoTtl,
    #[error("it is for another scope or session")]
    OtherGrant,
    #[error("a grant's event names no holder")]
    NoHolder,
    #[error("the number of grants is wrong")]
    GrantCount,
    #[error("its next page is an earlier one, so the list has no end")]
    RepeatedPage,
    #[error("an event of the unknown kind {0:?}")]
    EventKind(String),
}

pub(crate) fn parse<T: FromStr<Err: Into<WireError>>>(text: &str) -> Result<T, WireError> {
    text.parse().map_err(Into::into)
}

pub(crate) fn epoch(number: u64) -> Result<Epoch, WireError> {
    Ok(Epoch::new(number)?)
}

pub(crate) fn position(position: Option<v1::Position>) -> Result<Position, WireError> {
    let position = position.ok_or(WireError::NoPosition)?;
    Ok(Position {
        group: position.group,
        term: position.term,
        leader: position.leader,
        index: position.index,
        offset: position.offset,
    })
}
