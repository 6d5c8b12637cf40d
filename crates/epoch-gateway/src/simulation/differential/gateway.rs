//! Runs a real gate on an in-memory ledger, with its routes and tools, and plays its operator.

use std::sync::Arc;

use bytes::Bytes;
use epoch_guard::ledger::{Finish, Outcome, Reopen, Reopened, Resolution};
use epoch_guard::sqlite::SqliteLedger;
use hyper::{HeaderMap, Response};
use parking_lot::Mutex;
use serde_json::{Value, json};
use uuid::Uuid;

use super::job::{Action, Api, Behaviour, Naming};
use super::upstream::{Request, Upstream};
use crate::gate::{Credentials, Failure, Gate};
use crate::http::request::tests::head;
use crate::http::site::Site;
use crate::ledger::Ledger;
use crate::ledger::sqlite::Committer;
use crate::mcp::cancellation::Tasks;
use crate::mcp::message::Message;
use crate::mcp::tools::Tools;
use crate::mcp::{call, transport};
use crate::settings::Settings;
use crate::simulation::front;
use crate::simulation::issuer::Issuer;
use crate::simulation::world::wall_ms;

const ROUTES: &str = "upstream = 'http://api.invalid'
    scope_prefix = 'jobs/'
    wait = '0s'
    route = [
        { path = '/Resent/Route', idempotent_for = '1h', intent = 'step {query.step}' },
        { path = '/Resent/{naming}', idempotent_for = '1h' },
        { path = '/{api}/Route', intent = 'step {query.step}' },
    ]";
const TOOLS: &str = "scope_prefix = 'jobs/'
    wait = '0s'
    tool = [{ name = 'Route', intent = 'step {arguments.step}' }]";

/// What a caller learns from an answer.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Told {
    Success,
    Replay,
    Error,
    /// A replayed error.
    FailedBefore,
    Reused,
    InDoubt,
}

impl Told {
    fn of(reason: Option<&str>, is_error: bool, is_replay: bool) -> Self {
        match (reason, is_error, is_replay) {
            (Some("INTENT_REUSED"), ..) => Self::Reused,
            (Some("CALL_IN_DOUBT"), ..) => Self::InDoubt,
            (Some(other), ..) => panic!("the gateway has answered {other}"),
            (None, false, false) => Self::Success,
            (None, false, true) => Self::Replay,
            (None, true, false) => Self::Error,
            (None, true, true) => Self::FailedBefore,
        }
    }
}

/// One call to the gateway.
pub(super) struct Call<'a> {
    pub(super) action: &'a Action,
    pub(super) request: &'a Request,
    pub(super) intent: Option<&'a str>,
    pub(super) certificate: &'a str,
}

pub(super) struct Gateway {
    gate: Arc<Gate>,
    site: Site,
    tools: Tools,
    pub(super) upstream: Arc<Mutex<Upstream>>,
}

fn by_operator() -> Resolution {
    Resolution {
        by: "operator".into(),
        note: "looked it up".into(),
    }
}

impl Gateway {
    pub(super) fn start() -> Self {
        let (committer, mut queue) = Committer::with_queue();
        tokio::spawn(async move {
            let mut ledger = SqliteLedger::open(":memory:".as_ref()).unwrap();
            while let Some(job) = queue.recv().await {
                let mut batch = ledger.batch(true, wall_ms).unwrap();
                job.operation.unwrap()(&mut batch).unwrap();
                batch.commit().unwrap();
                drop(job.committed.send(Ok(())));
            }
        });
        Self {
            gate: Gate::new(Ledger::Sqlite(committer), Issuer::new()),
            site: Site::new(Settings::parse(ROUTES).unwrap(), true).unwrap(),
            tools: Tools::new(&Settings::parse(TOOLS).unwrap(), None).unwrap(),
            upstream: Arc::default(),
        }
    }

    pub(super) async fn call(&self, call: &Call<'_>) -> Told {
        let Action {
            api, naming, step, ..
        } = *call.action;
        // Put the step's number in the request only if the route builds the intent id from it.
        // Under every other naming, requests of different steps must be able to be equal.
        let step = if naming == Naming::Route { step } else { 0 };
        let content = &call.request.content;
        if api == Api::Tool {
            return self
                .call_tool(call, &json!({"step": step, "content": content}))
                .await;
        }
        let mut headers = format!("Epoch-Certificate: {}", call.certificate);
        let name = if naming == Naming::Step {
            "Epoch-Step"
        } else {
            "Idempotency-Key"
        };
        headers.extend(call.intent.map(|id| format!("\n{name}: {id}")));
        let head = head(
            &format!("POST /{api:?}/{naming:?}?step={step}&content={content}"),
            &headers,
        );
        let upstream = Arc::clone(&self.upstream);
        let request = call.request.clone();
        let serve = move |headers: HeaderMap, _permit| {
            let key = headers["idempotency-key"].to_str().ok();
            let status = match upstream.lock().serve(&request, key) {
                Behaviour::Succeeds => Ok(200),
                Behaviour::Fails { code, .. } => Ok(u16::try_from(code).unwrap()),
                Behaviour::IsLost { .. } => Err(Failure::Lost("reset".into())),
            };
            let answer = |status| {
                Response::builder()
                    .status(status)
                    .body(Bytes::new())
                    .unwrap()
            };
            std::future::ready(status.map(answer))
        };
        let (_, answer) = front::post(&self.site, Arc::clone(&self.gate), head, serve).await;
        let header = |name| {
            answer
                .headers()
                .get(name)
                .and_then(|value| value.to_str().ok())
        };
        Told::of(
            header("epoch-reason"),
            answer.status() != 200,
            header("idempotent-replayed").is_some(),
        )
    }

    async fn call_tool(&self, call: &Call<'_>, arguments: &Value) -> Told {
        let is_step = call.action.naming == Naming::Step;
        let key = if is_step {
            "epochd/step"
        } else {
            "epochd/intent"
        };
        let meta = json!({"epochd/certificate": call.certificate, key: call.intent});
        let name = format!("{:?}", call.action.naming);
        let params = json!({"name": name, "arguments": arguments, "_meta": meta});
        let message = json!({"id": 1, "method": "tools/call", "params": params});
        let message = Message::parse(&message.to_string().into()).unwrap();
        let action = self.tools.action(&message, Credentials::default());
        let tool = Tool(Arc::clone(&self.upstream), call.request.clone());
        let transport::Response::Message(response) =
            call::pass(Arc::clone(&self.gate), action, message, tool).await;
        let is_replay = String::from_utf8_lossy(&response).contains("REPLAYED");
        let response: Value = serde_json::from_slice(&response).unwrap();
        let meta = &response["result"]["_meta"];
        // If an operator has resolved a call as done, its replay has `isError` set, although it
        // reports a success. Such a replay is marked as `omitted`, and does not count as an error.
        let is_error = (response["result"]["isError"] == true || response["error"].is_object())
            && meta["epochd/outcome"] != "omitted";
        Told::of(meta["epochd/reason"].as_str(), is_error, is_replay)
    }

    /// Resolves the only call in doubt.
    pub(super) async fn resolve(&self, has_acted: bool) {
        let doubts = self.gate.ledger.calls(false).await.unwrap();
        assert_eq!(doubts.len(), 1, "{doubts:?}");
        let finish = Finish {
            call: doubts[0].id,
            outcome: if has_acted {
                Outcome::Done(Vec::new())
            } else {
                Outcome::NotDone
            },
            resolution: Some(by_operator()),
        };
        self.gate.ledger.finish(finish).await.unwrap().unwrap();
    }

    /// Reopens an intent. Returns false if it is neither done nor failed.
    pub(super) async fn reopen(&self, scope: &str, intent: &str) -> bool {
        let reopen = Reopen {
            scope: scope.parse().unwrap(),
            intent: intent.parse().unwrap(),
            id: Uuid::now_v7(),
            resolution: by_operator(),
        };
        self.gate.ledger.reopen(reopen).await.unwrap() == Reopened::Now
    }
}

struct Tool(Arc<Mutex<Upstream>>, Request);

impl transport::Transport for Tool {
    type Rejection = !;

    async fn exchange(
        &mut self,
        _request: transport::Request<'_>,
        _id: &Value,
        _message: Bytes,
    ) -> Result<transport::Response<Self::Rejection>, Failure> {
        let response = match self.0.lock().serve(&self.1, None) {
            Behaviour::Succeeds => json!({"result": {"content": []}}),
            Behaviour::Fails { code: 0, .. } => json!({"result": {"content": [], "isError": true}}),
            Behaviour::Fails { code, .. } => json!({"error": {"code": code, "message": "failed"}}),
            Behaviour::IsLost { .. } => return Err(Failure::Lost("reset".into())),
        };
        Ok(transport::Response::Message(response.to_string().into()))
    }

    fn tasks(&self) -> &Tasks {
        unreachable!("the tool returns no task")
    }

    async fn answer_early(&mut self, _response: Bytes) {
        unreachable!("the tool returns no task")
    }
}
