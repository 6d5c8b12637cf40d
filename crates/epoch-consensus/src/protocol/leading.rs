//! For how long this node may lead.

use std::collections::BTreeMap;
use std::time::Duration;

use epoch_core::NodeId;
use epoch_machine::Leadership;

use super::Protocol;
use super::clocks::ClockAgreement;
use crate::timing::SILENCE_AFTER;

/// One leadership of this node.
#[derive(Debug)]
pub(super) struct OwnLeadership {
    leadership: Leadership,
    begun: Duration,
    /// For each voter, the send time of the latest message that it has acknowledged.
    acknowledged: BTreeMap<NodeId, Duration>,
    silent: bool,
}

impl Protocol {
    /// Whether this node may send anything under its own `leadership`. The first call for a
    /// leadership starts tracking it. Once it is silenced, a leadership stays silent.
    pub(crate) fn may_lead(&mut self, leadership: Leadership) -> bool {
        if self.is_quiet() || self.rollback.own_loss().is_some() {
            return false;
        }
        let (now, time) = (self.now.boot, self.time());
        let begun = match &self.leading {
            Some(own) if own.leadership == leadership && !own.silent => own.begun,
            Some(own) if own.leadership >= leadership => return false,
            Some(_) | None => {
                self.leading = Some(OwnLeadership {
                    leadership,
                    begun: now,
                    acknowledged: BTreeMap::new(),
                    silent: false,
                });
                now
            }
        };
        let since = now.saturating_sub(SILENCE_AFTER);
        let acknowledged = |voter| self.has_acknowledged(leadership, voter, since);
        let has_lost_quorum = begun < since && !self.is_quorum(acknowledged);
        let should_yield =
            time.known.is_none() && begun + self.leads_for <= now && self.another_knows_time();
        let why = if has_lost_quorum {
            "no quorum has acknowledged it recently"
        } else if time.agreement == ClockAgreement::Off {
            "its clock is off"
        } else if should_yield {
            self.leads_for *= 2;
            "it does not know the time, and another node does"
        } else {
            return true;
        };
        tracing::warn!(
            term = leadership.term,
            "this leader gives up its leadership: {why}"
        );
        if let Some(leading) = &mut self.leading {
            leading.silent = true;
        }
        self.defers_since = now;
        false
    }

    /// A voter has acknowledged a message sent under `leadership` at `sent`.
    pub(crate) fn on_acknowledged(
        &mut self,
        leadership: Leadership,
        voter: NodeId,
        sent: Duration,
    ) {
        if let Some(leading) = &mut self.leading
            && leading.leadership == leadership
        {
            let latest = leading.acknowledged.entry(voter).or_insert(sent);
            *latest = (*latest).max(sent);
        }
    }

    /// Whether a node has acknowledged a message sent under `leadership` at `since` or later.
    pub(crate) fn has_acknowledged(
        &self,
        leadership: Leadership,
        node: NodeId,
        since: Duration,
    ) -> bool {
        self.leading.as_ref().is_some_and(|own| {
            own.leadership == leadership && own.acknowledged.get(&node) >= Some(&since)
        })
    }
}
