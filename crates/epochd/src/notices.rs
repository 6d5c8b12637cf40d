//! Notices of lost sessions and grants, sent at once to the streams that subscribed.
//! Every node sends them, because every node applies the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use epoch_core::{Epoch, SessionId};
use epoch_machine::{GrantEvent, GrantEventKind, SessionKey, StateEvent};
use tokio::sync::mpsc;

/// The most unread notices of one stream. A stream that falls further behind is ended. Its client
/// opens another, and learns of its losses from the replies to its keepalives.
const UNREAD_MAX: usize = if cfg!(test) { 2 } else { 1_024 };

/// What a session has lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Notice {
    /// The session itself has ended.
    Session(SessionId),
    /// One grant.
    Grant(SessionId, epoch_core::Scope, Epoch, GrantEventKind),
}

/// The subscribed streams.
#[derive(Debug, Clone, Default)]
pub(crate) struct Notices(Arc<Mutex<NoticeStreams>>);

#[derive(Debug, Default)]
struct NoticeStreams {
    next: u64,
    senders: BTreeMap<u64, mpsc::Sender<Notice>>,
    /// The session ids, by session and stream.
    sessions: BTreeMap<(SessionKey, u64), SessionId>,
}

impl NoticeStreams {
    fn send(&mut self, session: SessionKey, notice: impl Fn(SessionId) -> Notice) {
        let own = (session, 0)..=(session, u64::MAX);
        for ((_, stream), id) in self.sessions.range(own) {
            let sender = self.senders.get(stream);
            if sender.is_some_and(|sender| sender.try_send(notice(*id)).is_err()) {
                self.senders.remove(stream);
            }
        }
    }
}

impl Notices {
    fn streams(&self) -> MutexGuard<'_, NoticeStreams> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the losses among the events of one log entry.
    pub(crate) fn publish(&self, events: &[StateEvent]) {
        let mut streams = self.streams();
        if streams.sessions.is_empty() {
            return;
        }
        for event in events {
            match event {
                StateEvent::SessionEnded { session, .. } => streams.send(*session, Notice::Session),
                StateEvent::Grant(grant) => {
                    if let Some((session, epoch)) = lost(grant) {
                        let lost = |id| Notice::Grant(id, grant.scope.clone(), epoch, grant.kind);
                        streams.send(session, lost);
                    }
                }
                StateEvent::SessionOpened { .. }
                | StateEvent::WaitBegun { .. }
                | StateEvent::WaitEnded { .. }
                | StateEvent::Logged(_)
                | StateEvent::DelayBegun { .. }
                | StateEvent::DelayEnded { .. } => {}
            }
        }
    }

    /// Ends all subscribed streams, because this node may have missed an event or is about to.
    /// Their clients then check again, on any node.
    pub(crate) fn end_all(&self) {
        self.streams().senders.clear();
    }

    /// Subscribes a stream, at first to no session. The receiver ends if the stream may have missed
    /// a notice.
    pub(crate) fn subscribe(&self) -> (NoticeSubscription, mpsc::Receiver<Notice>) {
        let (sender, notices) = mpsc::channel(UNREAD_MAX);
        let mut streams = self.streams();
        streams.next += 1;
        let subscription = NoticeSubscription {
            notices: self.clone(),
            stream: streams.next,
            subscribed: Mutex::new(SubscribedSessions {
                sender: Some(sender),
                sessions: BTreeSet::new(),
            }),
        };
        (subscription, notices)
    }
}

/// The session that lost a grant by this event, and the grant's epoch.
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
pub(crate) struct NoticeSubscription {
    notices: Notices,
    stream: u64,
    subscribed: Mutex<SubscribedSessions>,
}

#[derive(Debug)]
struct SubscribedSessions {
    /// Kept here until the first session is added, so that a stream that wants no notices is never
    /// ended for missing one.
    sender: Option<mpsc::Sender<Notice>>,
    sessions: BTreeSet<SessionKey>,
}

impl NoticeSubscription {
    fn subscribed(&self) -> MutexGuard<'_, SubscribedSessions> {
        self.subscribed
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Subscribes to this session's losses.
    pub(crate) fn add(&self, session: SessionId) {
        let key = SessionKey::from(&session);
        let mut subscribed = self.subscribed();
        if subscribed.sessions.insert(key) {
            let mut streams = self.notices.streams();
            if let Some(sender) = subscribed.sender.take() {
                streams.senders.insert(self.stream, sender);
            }
            streams.sessions.insert((key, self.stream), session);
        }
    }

    /// Unsubscribes from a session that does not exist.
    pub(crate) fn remove(&self, session: &SessionId) {
        let key = SessionKey::from(session);
        if self.subscribed().sessions.remove(&key) {
            self.notices.streams().sessions.remove(&(key, self.stream));
        }
    }
}

impl Drop for NoticeSubscription {
    fn drop(&mut self) {
        let sessions = std::mem::take(&mut self.subscribed().sessions);
        let mut streams = self.notices.streams();
        streams.senders.remove(&self.stream);
        for session in sessions {
            streams.sessions.remove(&(session, self.stream));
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
                ..crate::watch::tests::event("s", 8, 0)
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
        slow.0.add(id(1));
        current.0.add(id(2));
        notices.publish(&vec![session_ended(1); UNREAD_MAX + 1]);
        assert!((0..UNREAD_MAX).all(|_| slow.1.try_recv().is_ok()));
        assert_eq!(slow.1.try_recv(), Err(Disconnected));
        assert_eq!(current.1.try_recv(), Err(Empty));
        notices.end_all();
        assert_eq!(current.1.try_recv(), Err(Disconnected));
        assert_eq!(unsubscribed.1.try_recv(), Err(Empty));
        drop((slow, current));
        assert!(notices.streams().sessions.is_empty());
    }
}
