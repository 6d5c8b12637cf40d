//! This file records what the job queue's attempts observed. It checks their leases, and promise P7
//! (the newest attempt wins).

use epoch_core::{SessionHash, TaskAttempt};
use epoch_lab::{
    AttemptGain, AttemptSuccess, KeepaliveAck, ObservedExpiry, Replacements, newest_attempt_wins,
    no_early_loss,
};

use crate::Millis;
use crate::constants::DRIFT;

#[derive(Debug, Default)]
pub(crate) struct Attempts {
    /// Every open, with the time when it was sent.
    pub(crate) opens: Vec<(TaskAttempt, Millis)>,
    /// The opens that got `ATTEMPT_REPLACED`, with the time of the refusal.
    pub(crate) refusals: Vec<(TaskAttempt, Millis)>,
    /// The calls that got `SESSION_EXPIRED`, with the time of the refusal. No such call is made
    /// after its session was closed.
    pub(crate) ends: Vec<(TaskAttempt, SessionHash, Millis)>,
    /// The leases that users of the client library relied on.
    pub(crate) believed: Vec<KeepaliveAck>,
    answered: Vec<AttemptSuccess>,
    /// The answered opens and grants once more, but with each call's log index in place of its
    /// start and end times.
    logged: Vec<AttemptSuccess>,
}

impl Attempts {
    pub(crate) fn succeeded(&mut self, success: AttemptSuccess, index: Option<u64>) {
        self.logged.extend(index.map(|index| AttemptSuccess {
            sent: index,
            returned: index,
            ..success.clone()
        }));
        self.answered.push(success);
    }

    /// Checks that once a higher attempt begins, the lower attempts' sessions end and their opens
    /// are refused. Also checks that no attempt is refused, or loses its session early, for any
    /// other reason.
    pub(crate) fn check(&self, ttl: Millis) -> Result<(), String> {
        let replacements = Replacements::of(self.opens.iter().cloned());
        let is_newest = |attempt: &TaskAttempt, at: Millis| {
            replacements
                .possible_from(attempt)
                .is_none_or(|from| at < from)
        };
        let renewals = self
            .answered
            .iter()
            .filter(|success| !matches!(success.gain, AttemptGain::Grant(..)));
        let leases: Vec<_> = renewals
            .map(|renewal| KeepaliveAck {
                session: renewal.session,
                sent_ms: renewal.sent,
                ttl_ms: ttl - DRIFT,
            })
            .chain(self.believed.iter().cloned())
            .collect();
        let unexplained = self
            .ends
            .iter()
            .filter(|(attempt, _, at)| is_newest(attempt, *at));
        let expiries: Vec<_> = unexplained
            .map(|&(_, session, seen_ms)| ObservedExpiry { session, seen_ms })
            .collect();
        newest_attempt_wins(&self.answered)
            .and_then(|()| newest_attempt_wins(&self.logged))
            .and_then(|()| no_early_loss(&leases, &expiries))
            .map_err(|broken| broken.to_string())?;
        match self
            .refusals
            .iter()
            .find(|(attempt, at)| is_newest(attempt, *at))
        {
            Some((attempt, at)) => Err(format!("{attempt} is refused at {at} ms, as the newest")),
            None => Ok(()),
        }
    }

    pub(crate) fn reached(&self) -> impl Iterator<Item = String> + use<> {
        let is_grant = |success: &AttemptSuccess| matches!(success.gain, AttemptGain::Grant(..));
        [
            (
                "an attempt with a grant",
                self.answered.iter().any(is_grant),
            ),
            ("an attempt that is ended", !self.ends.is_empty()),
            ("an attempt that is refused", !self.refusals.is_empty()),
        ]
        .into_iter()
        .filter(|(_, is_reached)| *is_reached)
        .map(|(state, _)| state.to_owned())
    }
}
