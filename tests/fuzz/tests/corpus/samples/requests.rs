//! One request of every kind, over HTTP and over gRPC.

use epoch_core::TextKind;
use epoch_fuzz::world::{self, NOW_S, ROOT, holder, key, signed_by};
use epoch_proto::v1;
use prost::Message;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{Sample, sample, session};

const SCOPE: &str = "reports/research-note";

/// Builds the HTTP sample and the gRPC sample of one request. For a `GET`, the route must contain
/// the whole request.
fn both<R>(rpc: &str, route: &str, fields: Value) -> [Sample; 2]
where
    R: Message + Serialize + DeserializeOwned,
{
    let request: R = serde_json::from_value(fields).unwrap();
    let mut http = route.replacen(' ', " /v1/", 1);
    if !route.starts_with("GET") {
        http += "\nauthorization: Bearer secret\n\n";
        http += &serde_json::to_string(&request).unwrap();
    }
    let mut grpc = format!("/epochd.v1.{rpc}\n").into_bytes();
    request.encode(&mut grpc).unwrap();
    let name = format!("valid-{}", rpc.replace('/', "-"));
    [sample("http", &name, http), sample("grpc", &name, grpc)]
}

/// Each row is `"Service/Method" "METHOD route" Request {fields as JSON};`. A route can capture
/// variables, as in `format!`.
macro_rules! requests {
    ($($rpc:literal $route:literal $request:ident $fields:tt;)*) => {
        [$(both::<v1::$request>($rpc, &std::fmt::format(format_args!($route)), json!($fields))),*].concat()
    };
}

pub(super) fn all() -> Vec<Sample> {
    let refused = [
        (
            "http",
            "refused-field",
            "POST /v1/acquire\n\n{\"scopes\":1}",
        ),
        ("http", "refused-query", "GET /v1/scope?scope=%ff"),
        ("http", "refused-path", "PUT /v1/scope/a"),
        (
            "grpc",
            "refused-message",
            "/epochd.v1.EpochService/Acquire\n\n",
        ),
    ];
    let refused = refused.map(|(target, name, content)| sample(target, name, content));
    let any_of = json!({
        "any_of": {"prefix": "pool/", "names": ["1", "2"]},
        "session_id": session().to_string(), "request_id": 9
    });
    let any_of = both::<v1::AcquireRequest>("EpochService/Acquire", "POST acquire", any_of);
    let any_of = any_of.map(|(target, name, bytes)| (target, name + "-any", bytes));
    [
        of_sessions(),
        of_grants(),
        of_operators(),
        refused.to_vec(),
        any_of.to_vec(),
    ]
    .concat()
}

fn of_sessions() -> Vec<Sample> {
    let id = session().to_string();
    let thumbprint = holder().thumbprint().to_string();
    let mut all = requests! {
        "SessionService/Open" "POST sessions" OpenRequest {
            "holder": "agent-a", "ttl": "60s", "open_id": session().open_id.to_string(),
            "stall_limit": "3600s", "holder_key": thumbprint, "task": "job", "attempt": 2,
            "acquire": {"scope": "first", "request_id": 1, "first_sent_ms": 1_800_000_000_000_u64}
        };
        "TaskService/Get" "GET task?task=job" GetTaskRequest {"task": "job"};
        "TaskService/Clear" "POST task/clear" ClearTaskRequest {"task": "job"};
        "SessionService/Get" "GET sessions/{id}?limit=10" GetSessionRequest
            {"session_id": id, "limit": 10};
        "SessionService/List" "GET sessions?holder=agent-a&limit=10" ListSessionsRequest
            {"holder": "agent-a", "limit": 10};
        "SessionService/Close" "DELETE sessions/{id}" CloseRequest {"session_id": id};
    };
    // Over HTTP, a keepalive has its session in the path only.
    let fields = json!({"session_id": id, "progress": 7});
    let [mut http, grpc] = both::<v1::KeepAliveRequest>("SessionService/KeepAlive", "", fields);
    http.2 = format!("POST /v1/sessions/{id}/keepalive\n\n{{\"progress\":7}}").into();
    all.extend([http, grpc]);
    let keepalives = json!({"keepalives": [{"progress": 7, "session_id": id}, {}]});
    let losses = json!({"session_ids": [id]});
    all.extend(
        [("keepalives", keepalives), ("losses", losses)].map(|(route, body)| {
            let request = format!("POST /v1/{route}\n\n{body}");
            sample("http", &format!("valid-{route}"), request)
        }),
    );
    all
}

fn of_grants() -> Vec<Sample> {
    let id = session().to_string();
    requests! {
        "EpochService/Acquire" "POST acquire" AcquireRequest {
            "scope": SCOPE, "session_id": id, "request_id": 9, "audience": ["files"], "wait": "30s",
            "reissue": true, "lock_delay": "1s", "metadata": "run 7", "signatures": 1
        };
        "EpochService/AcquireMany" "POST acquire-many" AcquireManyRequest
            {"scopes": [SCOPE, "a"], "session_id": id, "request_id": 9, "lock_delay": "1s"};
        "EpochService/CancelWait" "POST cancel-wait" CancelWaitRequest
            {"scope": SCOPE, "session_id": id, "request_id": 9};
        "EpochService/Release" "POST release" ReleaseRequest
            {"scope": SCOPE, "epoch": 42, "session_id": id};
        "EpochService/Transfer" "POST transfer" TransferRequest
            {"scope": SCOPE, "epoch": 42, "session_id": id, "to": session().hash().to_string()};
        "EpochService/Revoke" "POST revoke" RevokeRequest
            {"scope": SCOPE, "epoch": 42, "signatures": 1};
        "EpochService/Certify" "POST certify" CertifyRequest
            {"scope": SCOPE, "epoch": 42, "session_id": id, "audience": ["files"], "signatures": 1};
        "StepService/Resume" "POST resume" ResumeRequest {
            "scope": SCOPE, "session_id": id, "epoch": 42, "request_id": 9, "step": 3, "attempt": 2,
            "beside_from": 1, "given_up": [2], "holder": "a"
        };
        "EpochService/Get" "GET scope?scope=reports%2Fresearch-note&queue_limit=5" GetRequest
            {"scope": SCOPE, "queue_limit": 5};
        "EpochService/List" "GET scopes?prefix=reports/&limit=5" ListRequest
            {"prefix": "reports/", "limit": 5};
        "EpochService/Watch" "GET watch?prefix=reports/" WatchRequest {"prefix": "reports/"};
        "HistoryService/List" "GET history?prefix=reports/&holder=a&since_ms=7" ListHistoryRequest
            {"prefix": "reports/", "holder": "a", "since_ms": 7};
        "HistoryService/Checkpoint" "GET history/checkpoint" HistoryCheckpointRequest {};
        "HistoryService/Entries" "GET history/entries?first=7" HistoryEntriesRequest {"first": 7};
        "RecordService/Put" "PUT record?scope={SCOPE}" PutRecordRequest {
            "scope": SCOPE, "epoch": 42, "session_id": id, "value": "ZHJhZnQ",
            "expected_revision": 0, "intent_id": "intent"
        };
        "RecordService/Delete" "DELETE record?scope={SCOPE}" DeleteRecordRequest
            {"scope": SCOPE, "epoch": 42, "session_id": id, "expected_revision": 1};
        "RecordListService/List" "GET records?prefix=reports/" ListRecordsRequest
            {"prefix": "reports/"};
        "RecordService/Get" "GET record?scope={SCOPE}" GetRecordRequest {"scope": SCOPE};
    }
}

fn of_operators() -> Vec<Sample> {
    let bundle = signed_by(TextKind::Bundle, &[ROOT], &world::bundle().to_json());
    let statement = signed_by(TextKind::Statement, &[ROOT], "{}");
    let hash = holder().thumbprint().to_string();
    requests! {
        "TrustService/Bundle" "GET bundle?after={NOW_S}" BundleRequest {"after": NOW_S};
        "QuorumService/Prove" "POST quorum" ProveQuorumRequest {"challenge": "random"};
        "TrustService/Keys" "GET keys" KeysRequest {};
        "TrustService/Rotate" "POST keys/rotate" RotateRequest {"node": 2};
        "TrustService/Retire" "POST keys/retire" RetireRequest {"kid": key(4).id().to_string()};
        "TrustService/PutBundle" "POST bundle" PutBundleRequest {"bundle": bundle};
        "TrustService/PutStatement" "POST statement" PutStatementRequest {"statement": statement};
        "PermissionService/Grant" "POST permissions/grant" GrantPermissionRequest
            {"principal": "agent-a", "prefix": "reports/", "verbs": ["acquire", "read"]};
        "PermissionService/Revoke" "POST permissions/revoke" RevokePermissionRequest
            {"principal": "agent-a", "prefix": "reports/"};
        "PermissionService/List" "GET permissions?limit=5" ListPermissionsRequest {"limit": 5};
        "PermissionService/AddToken" "POST tokens/add" AddTokenRequest
            {"principal": "agent-a", "label": "ci-1", "hash": hash, "ttl": "3600s"};
        "PermissionService/RemoveToken" "POST tokens/remove" RemoveTokenRequest
            {"principal": "agent-a", "label": "ci-1"};
        "PermissionService/SetLimits" "POST limits" SetLimitsRequest
            {"principal": "agent-a", "limits": {"sessions": 7}};
        "IdentityService/PutRule" "POST identity/put" PutIdentityRuleRequest
            {"name": "r", "issuer": "i", "audience": "a", "subject": "k:o/*", "principal": "r:{sub}"};
        "IdentityService/RemoveRule" "POST identity/remove" RemoveIdentityRuleRequest {"name": "r"};
        "IdentityService/ListRules" "GET identity" ListIdentityRulesRequest {};
        "IdentityService/WhoAmI" "GET whoami" WhoAmIRequest {};
        "ClusterService/Audit" "GET audit?limit=5&denials=true" AuditRequest
            {"limit": 5, "denials": true};
        "ClusterService/TransferLeader" "POST leader/transfer" TransferLeaderRequest {"node": 2};
        "ClusterService/Status" "GET cluster" StatusRequest {};
        "ClusterService/RaiseFormat" "POST format/raise" RaiseFormatRequest {"format": 2};
    }
}
