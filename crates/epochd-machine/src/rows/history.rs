//! The right edge of the history's Merkle tree. The leaves themselves are not part of the state: they
//! leave it as [`StateEvent::Logged`](crate::StateEvent::Logged). There is no row before the history
//! has begun.

use epoch_core::{Principal, Scope};
use epochd_history::{Appender, Block, Edge, Hash, LoggedGrant};

use crate::{
    DecodeError, Format, LoadError, Loader, RowHasher, RowKind, Rule, ScopeRow, State, Stored,
    field, invalid, keyed_row, proto,
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HistoryRow(Edge);

impl Stored<proto::HistoryRow> for HistoryRow {
    fn store(&self) -> proto::HistoryRow {
        proto::HistoryRow {
            size: self.0.size(),
            hashes: self.0.hashes().iter().map(|hash| hash.0.to_vec()).collect(),
        }
    }

    fn parse_stored(row: proto::HistoryRow) -> Result<Self, DecodeError> {
        let hashes: Vec<[u8; 32]> = field!(row.hashes);
        let edge = Edge::new(row.size, hashes.into_iter().map(Hash).collect());
        edge.map(Self)
            .ok_or_else(|| invalid("the hashes do not fit the size"))
    }
}

impl RowKind for HistoryRow {
    keyed_row!(HistoryRow, |_row| -> () { () });
    type Index = ();
    // The row is not copied, because `State::restored` begins a new history.
    const SURVIVES_RESTORE: bool = false;

    fn key_bytes((): &()) -> Vec<u8> {
        vec![6, 15]
    }

    fn hash(&self, (): &(), hasher: &mut RowHasher) {
        hasher.bytes(&[4, 15]).u64(self.0.size());
        for hash in self.0.hashes() {
            hasher.bytes(&hash.0);
        }
    }

    fn load(self, (): (), loader: &mut Loader) -> Result<(), LoadError> {
        loader.state.rows.history.put_new((), self)
    }

    fn format(&self) -> Format {
        Rule::HISTORY.since
    }
}

impl State {
    /// Returns the edge of the history's tree, once the history has begun.
    #[must_use]
    pub fn history(&self) -> Option<&Edge> {
        self.rows.history.get(&()).map(|row| &row.0)
    }

    /// Stores the new edge, and returns the new leaves.
    pub(crate) fn extend_history(&mut self, appender: Appender) -> Vec<Block> {
        let (edge, blocks) = appender.finish();
        if !blocks.is_empty() {
            self.rows.history.put((), HistoryRow(edge));
        }
        blocks
    }

    /// Returns a scope's current grant, in the form that the history uses.
    pub(crate) fn logged<'a>(
        &'a self,
        scope: &'a Scope,
        row: &'a ScopeRow,
    ) -> Option<LoggedGrant<'a>> {
        let held = row.held()?;
        let session = self.rows.sessions.get(&held.session())?;
        Some(LoggedGrant {
            scope: scope.as_str().into(),
            epoch: row.epoch.get(),
            holder: session.holder.as_str().into(),
            principal: session
                .principal
                .as_ref()
                .map_or("", Principal::as_str)
                .into(),
            metadata: held.origin.terms.metadata.as_str().into(),
            position: self.position(held.origin.leadership, held.index, held.offset),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::AnyRow;
    use crate::tests::golden::{assert_invalid, assert_row};

    #[test]
    fn the_stored_form_never_changes() {
        let row = AnyRow::History((), HistoryRow(Edge::new(4, vec![Hash([7; 32])]).unwrap()));
        assert_row(
            &row,
            &format!("a2012408041220{}", "07".repeat(32)),
            "060f",
            "c48357cd66bbaf073c5faff052ce077d",
        );
        AnyRow::decode(&row.encode(), Format::SECOND).unwrap_err();
    }

    #[test]
    fn hashes_that_do_not_fit_the_size_are_refused() {
        let row = |(size, length)| proto::HistoryRow {
            size,
            hashes: vec![vec![7; length]],
        };
        assert_invalid::<HistoryRow, _>([(3, 32), (0, 32), (4, 31), (1 << 53, 32)].map(row));
    }
}
