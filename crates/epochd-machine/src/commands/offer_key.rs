//! Offering a signing key.

use std::sync::Arc;

use epoch_core::{KeyOffer, NodeId};

use crate::{
    Applying, CommandError, CommandKind, CommandResult, OFFERS_MAX, OfferRow, Outcome, State,
    stored_struct, stored_value,
};

/// Offers a node's new signing key for the next bundle. The offer's signatures authorise it, so no
/// permission is needed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OfferKey {
    /// The signed offer.
    pub offer: Arc<KeyOffer>,
}

stored_struct!(OfferKey as OfferKey { offer as text });

impl CommandKind for OfferKey {
    fn apply(&self, cx: &mut Applying<'_>) -> CommandResult {
        let state = &mut *cx.state;
        let node = self.offer.node();
        let key = self.offer.key();
        let current = state.bundle().ok_or(CommandError::OfferInvalid)?.bundle();
        if current.find(key.id()).is_some() {
            return Ok(Outcome::Done { changed: false });
        }
        let endorsed = self.offer.check(current, |kid| !state.is_retired(kid));
        // If no rotation was requested for this node, its new key must be approved with the root
        // key. Otherwise someone who has stolen the node's key could replace it with a key of their
        // own.
        let endorsed = endorsed.map_err(|_untrusted| CommandError::OfferInvalid)?
            && state.is_rotation_wanted(node);
        let of_another = |other: &OfferRow| other.node != node && other.key == *key;
        if state.is_retired(key.id())
            || *key == current.terms().root
            || state.rows.offers.values().any(of_another)
        {
            return Err(CommandError::OfferInvalid);
        }
        match state.rows.offers.get(&node) {
            Some(old) if old.endorsed && old.key == *key => {
                return Ok(Outcome::Done { changed: false });
            }
            Some(old) if old.endorsed => return Err(CommandError::OfferInvalid),
            None if state.rows.offers.len() >= OFFERS_MAX => make_room(state, node)?,
            Some(_) | None => {}
        }
        if endorsed {
            state.rows.rotations.remove(&node);
        }
        let key = key.clone();
        state.rows.offers.put(
            node,
            OfferRow {
                node,
                key,
                endorsed,
            },
        );
        Ok(Outcome::Done { changed: true })
    }
}

stored_value!(Arc<KeyOffer> as String, |offer| offer.to_text().to_owned(), |text| KeyOffer::parse(&text).map(Arc::new));

/// Makes room for `node`'s offer by dropping the offer of a node that has no key in the bundle.
/// Fails if `node` has no key in the bundle either.
fn make_room(state: &mut State, node: NodeId) -> Result<(), CommandError> {
    let nodes = state.bundle_nodes();
    if !nodes.contains(&node) {
        return Err(CommandError::OfferLimit);
    }
    if let Some(&last) = state
        .rows
        .offers
        .keys()
        .filter(|other| !nodes.contains(other))
        .last()
    {
        state.rows.offers.remove(&last);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Stored;
    use crate::tests::golden::{assert_command, assert_invalid, key_offer};

    #[test]
    fn the_stored_form_never_changes() {
        let command = OfferKey { offer: key_offer() };
        assert_command(
            command,
            "sha256:09223121850fafcf939f84f7b3fda6962921298730bf22f9f408e31b13f3663d",
        );
    }

    #[test]
    fn a_malformed_offer_is_refused() {
        let text: String = key_offer().store();
        assert_invalid::<Arc<KeyOffer>, _>([
            String::new(),
            format!("{text},"),
            format!("{text},{text}"),
        ]);
    }
}
