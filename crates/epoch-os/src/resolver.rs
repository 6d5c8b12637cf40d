//! Looks up host names in such a way that a slow name server delays only the first lookup of a
//! name. Clients, gateways and nodes use these lookups to connect.
//!
//! If a host's first name server is silent, the system's resolver asks the second after 5 s, at
//! every lookup. That is longer than the time-out for connecting, and than many leases. So a lookup
//! here outlives its caller, and while it is slow, callers get the previous answer.
//!
//! This is not a cache: with a quick name server, a new connection gets a new answer.
//!
//! ```
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! let resolver = epoch_os::resolver::Resolver::default();
//! let addresses = resolver.resolve("localhost:7600").await?;
//! assert!(addresses[0].ip().is_loopback());
//! # std::io::Result::Ok(()) })?;
//! # std::io::Result::Ok(())
//! ```

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use std::{io, thread};

use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// A lookup that takes longer than this counts as slow. The limit is well below the shortest lease
/// and election time-out.
const SLOW_AFTER: Duration = Duration::from_millis(100);
/// The most names that are remembered, far above the size of a cluster. Without a limit, leader
/// hints could add new hosts without end.
const NAMES_MAX: usize = 256;

type Answer = Result<Vec<SocketAddr>, Arc<io::Error>>;

/// Asks the system's resolver, with at most one lookup at a time for each name. It belongs to no
/// runtime. A forked process needs a new one.
#[derive(Debug, Default)]
pub struct Resolver {
    latest: Mutex<BTreeMap<String, Lookup>>,
}

#[derive(Debug, Clone)]
struct Lookup {
    begun: Instant,
    answer: watch::Receiver<Option<Answer>>,
    /// The addresses that the previous lookup found. A failed lookup clears them, because the name
    /// may be gone and its addresses may belong to another host.
    previous: Option<Vec<SocketAddr>>,
}

impl Resolver {
    /// Looks up the addresses of `host:port`. The lookup begins with this call, and goes on if the
    /// future is dropped. It takes as long as the host's settings allow.
    ///
    /// # Errors
    /// Returns the error of the system's resolver.
    pub fn resolve(
        &self,
        authority: &str,
    ) -> impl Future<Output = io::Result<Vec<SocketAddr>>> + Send + use<> {
        let literal = authority.parse();
        let literal = literal.map_err(|_name| self.join_or_begin(authority, ask_system));
        async move {
            match literal {
                Ok(address) => Ok(vec![address]),
                Err(lookup) => lookup.addresses().await,
            }
        }
    }

    fn join_or_begin(
        &self,
        authority: &str,
        begin: impl FnOnce(String, watch::Sender<Option<Answer>>),
    ) -> Lookup {
        let mut latest = self.latest.lock().unwrap_or_else(PoisonError::into_inner);
        let mut previous = None;
        if let Some(lookup) = latest.get(authority) {
            match &*lookup.answer.borrow() {
                None => return lookup.clone(),
                Some(answer) => previous = answer.clone().ok(),
            }
        } else if latest.len() == NAMES_MAX {
            latest.clear();
        }
        let (sender, answer) = watch::channel(None);
        begin(authority.to_owned(), sender);
        let lookup = Lookup {
            begun: Instant::now(),
            answer,
            previous,
        };
        latest.insert(authority.to_owned(), lookup.clone());
        lookup
    }
}

impl Lookup {
    async fn addresses(mut self) -> io::Result<Vec<SocketAddr>> {
        let answered = async {
            let answer = self.answer.wait_for(Option::is_some).await;
            match answer.ok().and_then(|answer| answer.clone()) {
                Some(answer) => answer.map_err(|error| io::Error::new(error.kind(), error)),
                None => Err(io::Error::other("the lookup ended without an answer")),
            }
        };
        match self.previous {
            None => answered.await,
            Some(previous) => {
                let in_time = timeout_at(self.begun + SLOW_AFTER, answered).await;
                in_time.unwrap_or(Ok(previous))
            }
        }
    }
}

/// Runs the lookup on its own thread. A blocking task of the runtime is not used, because the
/// runtime's shutdown waits for such tasks, and a slow lookup would then delay the program's exit.
fn ask_system(authority: String, answer: watch::Sender<Option<Answer>>) {
    let from_thread = answer.clone();
    let ask = move || {
        let found = authority.to_socket_addrs().map(Vec::from_iter);
        from_thread.send_replace(Some(found.map_err(Arc::new)));
    };
    if let Err(error) = thread::Builder::new()
        .name("epoch-lookup".into())
        .spawn(ask)
    {
        answer.send_replace(Some(Err(Arc::new(error))));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    const NAME: &str = "node-a:7600";

    /// Begins a lookup that the test answers.
    fn begin(resolver: &Resolver) -> (Lookup, impl Fn(Answer)) {
        let mut sender = None;
        let lookup = resolver.join_or_begin(NAME, |_, given| sender = Some(given));
        let sender = sender.unwrap();
        (lookup, move |answer| {
            drop(sender.send_replace(Some(answer)))
        })
    }

    fn host(number: u8) -> Vec<SocketAddr> {
        vec![([192, 0, 2, number], 7600).into()]
    }

    async fn hangs(lookup: Lookup) -> bool {
        timeout(SLOW_AFTER * 1_000, lookup.addresses())
            .await
            .is_err()
    }

    #[tokio::test(start_paused = true)]
    async fn a_lookup_outlives_its_caller_and_serves_the_next() {
        let resolver = Resolver::default();
        let (first, answer) = begin(&resolver);
        assert!(hangs(first).await);
        let second = resolver.join_or_begin(NAME, |_, _| panic!("a second lookup"));
        answer(Ok(host(1)));
        assert_eq!(second.addresses().await.unwrap(), host(1));
    }

    #[tokio::test(start_paused = true)]
    async fn the_previous_answer_serves_only_while_a_lookup_is_slow_and_not_after_a_failure() {
        let resolver = Resolver::default();
        for number in [1, 2] {
            let (quick, answer) = begin(&resolver);
            answer(Ok(host(number)));
            assert_eq!(quick.addresses().await.unwrap(), host(number));
        }
        let (slow, answer) = begin(&resolver);
        assert_eq!(slow.clone().addresses().await.unwrap(), host(2));
        answer(Err(Arc::new(io::Error::other("gone"))));
        assert_eq!(slow.addresses().await.unwrap_err().to_string(), "gone");
        let (next, _unanswered) = begin(&resolver);
        assert!(hangs(next).await);
    }
}
