//! When a session or a grant is lost, a notice is sent at once to the subscribed streams. Every
//! node sends these notices, because every node applies the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use epoch_core::{Epoch, SessionId};
use epochd_machine::{GrantEvent, GrantEventKind, SessionKey, StateEvent};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

use crate::bounds;

/// The most unread notices of one stream. A stream that falls further behind is ended. Its client
/// opens another, and learns of its losses from the replies to its keepalives.
fn unread_max() -> usize {
    if bounds::are_tiny() { 2 } else { 1_024 }
}

/// The most streams that get one session's notices. Applying an entry visits each of these streams
/// for every grant that the session loses.
pub const STREAMS_OF_SESSION_MAX: usize = 64;

/// When a stream has ended, its subscriptions are removed in groups of at most this many.
const UNSUBSCRIBED_MAX: usize = 4_096;

/// What a session has lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Notice {
    /// The session itself has ended.
    Session(SessionId),
    /// The session has lost one grant.
    Grant(SessionId, epoch_core::Scope, Epoch, GrantEventKind),
}

/// The subscribed streams.
#[derive(Debug, Clone, Default)]
pub struct Notices(Arc<Mutex<NoticeStreams>>);

#[derive(Debug, Default)]
struct NoticeStreams {
    next: u64,
    senders: BTreeMap<u64, mpsc::Sender<Notice>>,
    /// The subscriptions, keyed by session and stream.
    sessions: BTreeMap<(SessionKey, u64), Subscribed>,
    /// The keys of `sessions` again, ordered by stream first.
    by_stream: BTreeSet<(u64, SessionKey)>,
}

#[derive(Debug)]
enum Subscribed {
    /// The stream's caller owns this session.
    Owned(SessionId),
    /// This node has not applied the session's Open yet, and the leader has not confirmed its
    /// owner. No notices are sent in this state.
    Claimed { has_missed: bool },
}

impl NoticeStreams {
    /// Sends a notice to the session's subscribers. `is_implied` means that a later notice implies
    /// this one. In that case, this notice is not sent to a stream whose buffer is at least half
    /// full.
    fn send(
        &mut self,
        session: SessionKey,
        is_implied: bool,
        notice: impl Fn(SessionId) -> Notice,
    ) {
        for ((_, stream), subscribed) in self.sessions.range_mut((session, 0)..=(session, u64::MAX))
        {
            let sender = self.senders.get(stream);
            match subscribed {
                Subscribed::Claimed { has_missed } => *has_missed = true,
                Subscribed::Owned(_)
                    if is_implied
                        && sender.is_some_and(|sender| sender.capacity() <= unread_max() / 2) => {}
                Subscribed::Owned(id)
                    if sender.is_some_and(|sender| sender.try_send(notice(*id)).is_err()) =>
                {
                    self.senders.remove(stream);
                }
                Subscribed::Owned(_) => {}
            }
        }
    }

    /// Whether the session already has the maximum number of subscribers, not counting `stream`.
    fn is_crowded(&self, session: SessionKey, stream: u64) -> bool {
        let all = self.sessions.range((session, 0)..=(session, u64::MAX));
        let mut others = all.filter(|((_, other), subscribed)| {
            *other != stream && matches!(subscribed, Subscribed::Owned(_))
        });
        others.nth(STREAMS_OF_SESSION_MAX - 1).is_some()
    }

    fn end_session(&mut self, session: SessionKey) {
        self.send(session, false, Notice::Session);
        let is_owned =
            |_: &_, subscribed: &mut Subscribed| matches!(subscribed, Subscribed::Owned(_));
        for ((_, stream), _) in self
            .sessions
            .extract_if((session, 0)..=(session, u64::MAX), is_owned)
        {
            self.by_stream.remove(&(stream, session));
        }
    }

    /// Removes a bounded number of a stream's subscriptions. Returns whether there may be more.
    fn unsubscribe(&mut self, stream: u64) -> bool {
        let own = (stream, SessionKey::default())..(stream + 1, SessionKey::default());
        let piece = self
            .by_stream
            .extract_if(own, |_| true)
            .take(UNSUBSCRIBED_MAX);
        let removed = piece.map(|(_, session)| self.sessions.remove(&(session, stream)));
        removed.count() == UNSUBSCRIBED_MAX
    }
}

impl Notices {
    fn streams(&self) -> MutexGuard<'_, NoticeStreams> {
        self.0.lock()
    }

    /// Sends the losses among the events of one log entry.
    pub(crate) fn publish(&self, events: &[StateEvent]) {
        let mut streams = self.streams();
        if streams.sessions.is_empty() {
            return;
        }
        let ended: BTreeSet<_> = events
            .iter()
            .filter_map(|event| match event {
                StateEvent::SessionEnded { session, .. } => Some(*session),
                _ => None,
            })
            .collect();
        for event in events {
            match event {
                StateEvent::SessionEnded { session, .. } => streams.end_session(*session),
                StateEvent::Grant(grant) => {
                    if let Some((session, epoch)) = lost(grant) {
                        let lost = |id| Notice::Grant(id, grant.scope.clone(), epoch, grant.kind);
                        streams.send(session, ended.contains(&session), lost);
                    }
                }
                StateEvent::SessionOpened { .. }
                | StateEvent::WaitBegun { .. }
                | StateEvent::WaitEnded { .. }
                | StateEvent::Logged(_)
                | StateEvent::DelayBegun { .. }
                | StateEvent::DelayEnded { .. }
                | StateEvent::AttemptReplaced
                | StateEvent::TaskEvicted => {}
            }
        }
    }

    /// Ends all subscribed streams, because this node may have missed an event or is about to.
    /// Their clients then check again, on any node.
    pub fn end_all(&self) {
        self.streams().senders.clear();
    }

    /// Subscribes a stream, at first to no session. The receiver ends if the stream may have missed
    /// a notice.
    pub fn subscribe(&self) -> (NoticeSubscription, mpsc::Receiver<Notice>) {
        let (sender, notices) = mpsc::channel(unread_max());
        let mut streams = self.streams();
        streams.next += 1;
        let subscription = NoticeSubscription {
            notices: self.clone(),
            stream: streams.next,
            sender: Mutex::new(Some(sender)),
        };
        (subscription, notices)
    }
}

/// If this event took a grant from a session, returns that session and the grant's epoch.
fn lost(event: &GrantEvent) -> Option<(SessionKey, Epoch)> {
    let session = match event.kind {
        GrantEventKind::Transferred => event.from,
        GrantEventKind::Granted
        | GrantEventKind::Released
        | GrantEventKind::Expired
        | GrantEventKind::Revoked => event.who.as_ref().map(|(_, id)| SessionKey::from(id)),
    };
    session.zip(event.ended)
}

/// One stream's subscription. Unsubscribes when dropped.
#[derive(Debug)]
pub struct NoticeSubscription {
    notices: Notices,
    stream: u64,
    /// The stream's sender. It is registered only when the first session is added, so that a stream
    /// that wants no notices is never ended for missing one.
    sender: Mutex<Option<mpsc::Sender<Notice>>>,
}

impl NoticeSubscription {
    /// Whether the stream receives this session's losses.
    pub fn has(&self, session: &SessionId) -> bool {
        let streams = self.notices.streams();
        let subscribed = streams.sessions.get(&(session.into(), self.stream));
        matches!(subscribed, Some(Subscribed::Owned(id)) if id == session)
    }

    /// Subscribes to the losses of a session that the stream's caller owns, unless that session has
    /// too many subscribers already.
    pub fn add(&self, session: SessionId) {
        let mut streams = self.register(&session);
        let key = SessionKey::from(&session);
        if streams.is_crowded(key, self.stream) {
            streams.sessions.remove(&(key, self.stream));
            streams.by_stream.remove(&(self.stream, key));
            return;
        }
        let before = streams
            .sessions
            .insert((key, self.stream), Subscribed::Owned(session));
        if matches!(before, Some(Subscribed::Claimed { has_missed: true })) {
            streams.senders.remove(&self.stream);
        }
    }

    /// Tracks the losses of a session whose owner is not known yet, without sending them. If a loss
    /// happens before [`Self::add`], then `add` closes the stream.
    pub fn claim(&self, session: &SessionId) {
        let mut streams = self.register(session);
        let entry = streams.sessions.entry((session.into(), self.stream));
        entry.or_insert(Subscribed::Claimed { has_missed: false });
    }

    /// Undoes [`Self::claim`].
    pub fn withdraw(&self, session: &SessionId) {
        let mut streams = self.notices.streams();
        let key = SessionKey::from(session);
        if matches!(
            streams.sessions.get(&(key, self.stream)),
            Some(Subscribed::Claimed { .. })
        ) {
            streams.sessions.remove(&(key, self.stream));
            streams.by_stream.remove(&(self.stream, key));
        }
    }

    fn register(&self, session: &SessionId) -> MutexGuard<'_, NoticeStreams> {
        let sender = self.sender.lock().take();
        let mut streams = self.notices.streams();
        streams
            .senders
            .extend(sender.map(|sender| (self.stream, sender)));
        streams.by_stream.insert((self.stream, session.into()));
        streams
    }
}

impl Drop for NoticeSubscription {
    fn drop(&mut self) {
        let notices = self.notices.clone();
        let stream = self.stream;
        notices.streams().senders.remove(&stream);
        if notices.streams().unsubscribe(stream) {
            std::thread::spawn(move || {
                while notices.streams().unsubscribe(stream) {
                    // Pause between pieces, because applying an entry needs the same lock.
                    std::thread::sleep(Duration::from_millis(1));
                }
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use epoch_core::OpenId;
    use tokio::sync::mpsc::error::TryRecvError::{Disconnected, Empty};
    use uuid::Uuid;

    use super::*;

    fn id(index: u64) -> SessionId {
        SessionKey { index, offset: 0 }.with(OpenId(Uuid::from_u128(9)))
    }

    fn session_ended(index: u64) -> StateEvent {
        StateEvent::SessionEnded {
            session: SessionKey::from(&id(index)),
            expired: true,
        }
    }

    #[test]
    fn a_loss_reaches_every_stream_that_subscribed_to_its_session() {
        let notices = Notices::default();
        let [(one, mut to_one), (other, mut to_other)] = [(); 2].map(|()| notices.subscribe());
        one.add(id(1));
        one.add(id(2));
        other.add(id(1));
        // Session 1 loses the grant both times: the transfer is to session 2.
        let transfer = (
            GrantEventKind::Transferred,
            Some(SessionKey::from(&id(1))),
            2,
        );
        for (kind, from, who) in [(GrantEventKind::Revoked, None, 1), transfer] {
            let epoch = Epoch::new(7).unwrap();
            notices.publish(&[StateEvent::Grant(GrantEvent {
                kind,
                ended: Some(epoch),
                who: Some(("h".parse().unwrap(), id(who))),
                from,
                ..crate::events::test_events::grant_event("s", 8, 0)
            })]);
            let lost = Ok(Notice::Grant(id(1), "s".parse().unwrap(), epoch, kind));
            assert_eq!([&to_one.try_recv(), &to_other.try_recv()], [&lost; 2]);
        }
        notices.publish(&[session_ended(3), session_ended(2)]);
        assert_eq!(to_one.try_recv(), Ok(Notice::Session(id(2))));
        assert_eq!(to_one.try_recv(), Err(Empty));
    }

    #[test]
    fn a_stream_ends_if_it_may_have_missed_a_notice_and_leaves_nothing_behind() {
        let notices = Notices::default();
        let [mut slow, mut current, mut unsubscribed] = [(); 3].map(|()| notices.subscribe());
        [1, 3, 4]
            .into_iter()
            .for_each(|index| slow.0.add(id(index)));
        current.0.add(id(2));
        notices.publish(&[1, 3, 4].map(session_ended));
        assert!((0..unread_max()).all(|_| slow.1.try_recv().is_ok()));
        assert_eq!(slow.1.try_recv(), Err(Disconnected));
        assert_eq!(current.1.try_recv(), Err(Empty));
        notices.end_all();
        assert_eq!(current.1.try_recv(), Err(Disconnected));
        assert_eq!(unsubscribed.1.try_recv(), Err(Empty));
        drop(slow);
        drop(current);
        let streams = notices.streams();
        assert!(streams.sessions.is_empty() && streams.by_stream.is_empty());
    }

    #[test]
    fn the_end_of_a_session_arrives_however_many_grants_end_with_it() {
        let notices = Notices::default();
        let (subscription, mut stream) = notices.subscribe();
        subscription.add(id(1));
        let expired = StateEvent::Grant(GrantEvent {
            kind: GrantEventKind::Expired,
            ended: Epoch::new(7).ok(),
            who: Some(("h".parse().unwrap(), id(1))),
            ..crate::events::test_events::grant_event("s", 7, 0)
        });
        notices.publish(&[vec![expired; unread_max()], vec![session_ended(1)]].concat());
        let last = std::iter::from_fn(|| stream.try_recv().ok()).last();
        assert_eq!(last, Some(Notice::Session(id(1))));
    }

    #[test]
    fn a_session_has_only_so_many_subscribers_at_a_time() {
        let notices = Notices::default();
        let mut all: Vec<_> = (0..=STREAMS_OF_SESSION_MAX)
            .map(|_| notices.subscribe().0)
            .collect();
        all.iter().for_each(|subscription| subscription.add(id(1)));
        let last = all.pop().unwrap();
        assert!(all.iter().all(|subscription| subscription.has(&id(1))) && !last.has(&id(1)));
        assert_eq!(notices.streams().by_stream.len(), all.len());
        all.pop();
        last.add(id(1));
        assert!(last.has(&id(1)));
    }

    #[test]
    fn a_claim_gets_no_notice_and_neither_it_nor_an_ended_session_is_kept() {
        let notices = Notices::default();
        let [mut refused, mut late, mut owner] = [(); 3].map(|()| notices.subscribe());
        refused.0.claim(&id(1));
        late.0.claim(&id(1));
        owner.0.add(id(1));
        notices.publish(&[session_ended(1)]);
        refused.0.withdraw(&id(1));
        assert_eq!(notices.streams().by_stream.len(), 1);
        late.0.add(id(1));
        let got = [&mut refused, &mut late, &mut owner].map(|stream| stream.1.try_recv());
        assert_eq!(
            got,
            [Err(Empty), Err(Disconnected), Ok(Notice::Session(id(1)))]
        );
    }
}
