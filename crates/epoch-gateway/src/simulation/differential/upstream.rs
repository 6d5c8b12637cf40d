//! The APIs and the tool of one run. They record what they do with each request.

use std::collections::BTreeMap;

use super::job::{Api, Behaviour};

/// A request, without its intent.
#[derive(Debug, Clone)]
pub(super) struct Request {
    pub(super) api: Api,
    pub(super) content: String,
    pub(super) behaviour: Behaviour,
}

/// What became of a request that has arrived.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Served {
    pub(super) has_acted: bool,
    /// The request's own behaviour, or the one that the API has kept for its key.
    pub(super) behaviour: Behaviour,
}

#[derive(Clone, Default)]
pub(super) struct Upstream {
    /// For each key, the content and how it was answered.
    kept: BTreeMap<String, (String, Behaviour)>,
    /// The requests that were served since the worker last emptied this list.
    pub(super) served: Vec<Served>,
}

impl Upstream {
    pub(super) fn serve(&mut self, request: &Request, key: Option<&str>) -> Behaviour {
        let key = key.filter(|_| matches!(request.api, Api::Keyed | Api::Resent));
        let served = match key.and_then(|key| self.kept.get(key)) {
            Some((content, kept)) if *content == request.content => Served {
                has_acted: false,
                behaviour: *kept,
            },
            // The key was used with other content.
            Some(_) => Served {
                has_acted: false,
                behaviour: Behaviour::Fails {
                    code: 422,
                    has_acted: false,
                },
            },
            None => self.execute(request, key),
        };
        self.served.push(served);
        served.behaviour
    }

    fn execute(&mut self, request: &Request, key: Option<&str>) -> Served {
        // Only the first try is faulty. When the gateway resends the call, it succeeds.
        let behaviour = match self.served.is_empty() {
            true => request.behaviour,
            false => Behaviour::Succeeds,
        };
        let (has_acted, kept) = match behaviour {
            Behaviour::Succeeds | Behaviour::IsLost { has_acted: true } => {
                (true, Some(Behaviour::Succeeds))
            }
            Behaviour::IsLost { has_acted: false } | Behaviour::Fails { code: 429, .. } => {
                (false, None)
            }
            Behaviour::Fails { has_acted, .. } => (has_acted, Some(behaviour)),
        };
        if let (Some(key), Some(kept)) = (key, kept) {
            self.kept
                .insert(key.to_owned(), (request.content.clone(), kept));
        }
        Served {
            has_acted,
            behaviour,
        }
    }
}
