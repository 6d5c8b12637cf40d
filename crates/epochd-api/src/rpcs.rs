//! The table of RPCs. Each row yields the gRPC method, the JSON route, the access rule, and the
//! operation in the OpenAPI document.
//!
//! To add an RPC: declare it in the proto, add a row here, and write its handler as a method of
//! [`Api`] in the file of its subject.

use axum::Router;
use axum::routing::{MethodFilter, get, on, post};
use epoch_proto::v1::*;
use epochd_machine::Verb::{Acquire, Operate, Read, Revoke};
use tower::service_fn;

use crate::auth::needs::Needs::{self, AnyPermission, Nothing, OwnSession, Verb};
use crate::auth::needs::Rpc;
use crate::context::Api;
use crate::monitoring::latency;
use crate::transport::grpc::{self, GrpcMethod};
use crate::transport::http;
use crate::transport::unary::{Encoding, Handled, PreparedCall, from_protobuf};

/// Where an RPC is served as JSON.
#[derive(Debug)]
pub(crate) struct JsonRoute {
    pub(crate) rpc: Rpc,
    /// The HTTP method, in upper case.
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
}

/// Expands the table below. A row reads:
///
/// ```text
/// CONSTANT "Method" kind(Request)
///     => handler, what the caller needs, HTTP method "path" JSON form;
/// ```
///
/// The kind is tonic's name for it: `unary`, `server_streaming` or `streaming`. The JSON form is
/// `body`, `query`, or the name of a function in [`http`].
macro_rules! rpcs {
    ($($service:ident {$(
        $rpc:ident $name:literal $kind:ident($request:ty)
            => $handler:ident, $needs:expr, $http_method:ident $path:literal $json:ident;
    )*})*) => {
        $($(
            pub(crate) const $rpc: Rpc = Rpc {
                name: concat!(stringify!($service), ".", $name),
                needs: $needs,
            };
            rpcs!(@handled $kind $request, $rpc, $handler);
        )*)*

        /// Returns the public gRPC method at this path. Clients call these methods, and so do followers
        /// that forward a request.
        pub(crate) fn grpc_method(path: &str) -> Option<GrpcMethod> {
            match path {
                $($(concat!("/epochd.v1.", stringify!($service), "/", $name) => {
                    Some(rpcs!(@grpc $kind $request, $handler))
                })*)*
                "/epochd.v1.BatchService/Call" => Some(grpc::batches),
                _ => None,
            }
        }

        fn rpc_json_routes() -> Router<Api> {
            Router::new()$($(
                .route($path, rpcs!(@json $json $request, MethodFilter::$http_method))
            )*)*
        }

        pub(crate) const JSON_ROUTES: &[JsonRoute] =
            &[$($(JsonRoute { rpc: $rpc, method: stringify!($http_method), path: $path },)*)*];

        pub(crate) const ALL: &[Rpc] = &[$($($rpc,)*)*];
    };
    (@handled unary $request:ty, $rpc:ident, $handler:ident) => {
        impl Handled for $request {
            fn prepare(self, api: &Api, encoding: Encoding) -> PreparedCall<'_> {
                PreparedCall {
                    rpc: $rpc,
                    series: latency::series($rpc, &self),
                    handler: Box::pin(async move { encoding.encode(&api.$handler(self).await?) }),
                }
            }
        }
    };
    (@handled $($stream:tt)*) => {};
    (@grpc unary $request:ty, $handler:ident) => {
        |api, request| grpc::unary(api, request, from_protobuf::<$request>)
    };
    (@grpc $kind:ident $request:ty, $handler:ident) => {
        |api, request| Box::pin(async move {
            let api = &api;
            let method = service_fn(move |request: tonic::Request<$request>| async move {
                let replies = api.count_refusal(api.$handler(request.into_inner()).await)?;
                Ok(tonic::Response::new(replies))
            });
            Ok(grpc::stream_server().$kind(method, request).await)
        })
    };
    (@json body $request:ty, $method:expr) => { http::from_body::<$request>($method) };
    (@json query $request:ty, $method:expr) => { http::from_query::<$request>($method) };
    (@json $own:ident $request:ty, $method:expr) => { on($method, http::$own) };
}

rpcs! {
    SessionService {
        OPEN "Open" unary(OpenRequest)
            => open, Verb(Acquire), POST "/v1/sessions" body;
        KEEP_ALIVE "KeepAlive" streaming(tonic::Streaming<KeepAliveRequest>)
            => keep_alive_stream, OwnSession, POST "/v1/sessions/{id}/keepalive" keep_alive;
        CLOSE "Close" unary(CloseRequest)
            => close, OwnSession, DELETE "/v1/sessions/{id}" close;
        GET_SESSION "Get" unary(GetSessionRequest)
            => get_session, OwnSession, GET "/v1/sessions/{id}" get_session;
        LIST_SESSIONS "List" unary(ListSessionsRequest)
            => list_sessions, AnyPermission, GET "/v1/sessions" query;
    }

    TaskService {
        GET_TASK "Get" unary(GetTaskRequest)
            => get_task, AnyPermission, GET "/v1/task" query;
        CLEAR_TASK "Clear" unary(ClearTaskRequest)
            => clear_task, Verb(Operate), POST "/v1/task/clear" body;
    }

    EpochService {
        ACQUIRE "Acquire" unary(AcquireRequest)
            => acquire, Verb(Acquire), POST "/v1/acquire" acquire;
        ACQUIRE_MANY "AcquireMany" unary(AcquireManyRequest)
            => acquire_many, Verb(Acquire), POST "/v1/acquire-many" body;
        CANCEL_WAIT "CancelWait" unary(CancelWaitRequest)
            => cancel_wait, OwnSession, POST "/v1/cancel-wait" body;
        RELEASE "Release" unary(ReleaseRequest)
            => release, OwnSession, POST "/v1/release" body;
        TRANSFER "Transfer" unary(TransferRequest)
            => transfer, OwnSession, POST "/v1/transfer" body;
        REVOKE "Revoke" unary(RevokeRequest)
            => revoke, Verb(Revoke), POST "/v1/revoke" body;
        CERTIFY "Certify" unary(CertifyRequest)
            => certify, Verb(Acquire), POST "/v1/certify" body;
        GET "Get" unary(GetRequest)
            => get, Verb(Read), GET "/v1/scope" query;
        LIST "List" unary(ListRequest)
            => list, Verb(Read), GET "/v1/scopes" query;
        WATCH "Watch" server_streaming(WatchRequest)
            => watch_stream, Verb(Read), GET "/v1/watch" watch;
    }

    StepService {
        RESUME "Resume" unary(ResumeRequest)
            => resume, Verb(Acquire), POST "/v1/resume" body;
    }

    RecordService {
        GET_RECORD "Get" unary(GetRecordRequest)
            => get_record, Verb(Read), GET "/v1/record" query;
        PUT_RECORD "Put" unary(PutRecordRequest)
            => put_record, Verb(Acquire), PUT "/v1/record" put_record;
        DELETE_RECORD "Delete" unary(DeleteRecordRequest)
            => delete_record, Verb(Acquire), DELETE "/v1/record" delete_record;
    }

    RecordListService {
        LIST_RECORDS "List" unary(ListRecordsRequest)
            => list_records, Verb(Read), GET "/v1/records" query;
    }

    HistoryService {
        LIST_HISTORY "List" unary(ListHistoryRequest)
            => list_history, Verb(Read), GET "/v1/history" query;
        HISTORY_CHECKPOINT "Checkpoint" unary(HistoryCheckpointRequest)
            => history_checkpoint, Verb(Read), GET "/v1/history/checkpoint" query;
        HISTORY_ENTRIES "Entries" unary(HistoryEntriesRequest)
            => history_entries, Verb(Read), GET "/v1/history/entries" query;
    }

    TrustService {
        BUNDLE "Bundle" unary(BundleRequest)
            => bundle, Nothing, GET "/v1/bundle" bundle;
        KEYS "Keys" unary(KeysRequest)
            => keys, AnyPermission, GET "/v1/keys" query;
        ROTATE "Rotate" unary(RotateRequest)
            => rotate, Verb(Operate), POST "/v1/keys/rotate" body;
        RETIRE "Retire" unary(RetireRequest)
            => retire, Verb(Operate), POST "/v1/keys/retire" body;
        PUT_BUNDLE "PutBundle" unary(PutBundleRequest)
            => put_bundle, Verb(Operate), POST "/v1/bundle" body;
        PUT_STATEMENT "PutStatement" unary(PutStatementRequest)
            => put_statement, Verb(Operate), POST "/v1/statement" body;
    }

    QuorumService {
        PROVE_QUORUM "Prove" unary(ProveQuorumRequest)
            => prove_quorum, Nothing, POST "/v1/quorum" body;
    }

    PermissionService {
        GRANT_PERMISSION "Grant" unary(GrantPermissionRequest)
            => grant_permission, Verb(Operate), POST "/v1/permissions/grant" body;
        REVOKE_PERMISSION "Revoke" unary(RevokePermissionRequest)
            => revoke_permission, Verb(Operate), POST "/v1/permissions/revoke" body;
        LIST_PERMISSIONS "List" unary(ListPermissionsRequest)
            => list_permissions, Verb(Operate), GET "/v1/permissions" query;
        ADD_TOKEN "AddToken" unary(AddTokenRequest)
            => add_token, Verb(Operate), POST "/v1/tokens/add" body;
        REMOVE_TOKEN "RemoveToken" unary(RemoveTokenRequest)
            => remove_token, Verb(Operate), POST "/v1/tokens/remove" body;
        SET_LIMITS "SetLimits" unary(SetLimitsRequest)
            => set_limits, Verb(Operate), POST "/v1/limits" body;
    }

    IdentityService {
        PUT_IDENTITY_RULE "PutRule" unary(PutIdentityRuleRequest)
            => put_identity_rule, Verb(Operate), POST "/v1/identity/put" body;
        REMOVE_IDENTITY_RULE "RemoveRule" unary(RemoveIdentityRuleRequest)
            => remove_identity_rule, Verb(Operate), POST "/v1/identity/remove" body;
        LIST_IDENTITY_RULES "ListRules" unary(ListIdentityRulesRequest)
            => list_identity_rules, Verb(Operate), GET "/v1/identity" query;
        WHO_AM_I "WhoAmI" unary(WhoAmIRequest)
            => who_am_i, Needs::Credential, GET "/v1/whoami" query;
    }

    ClusterService {
        STATUS "Status" unary(StatusRequest)
            => status, AnyPermission, GET "/v1/cluster" status;
        AUDIT "Audit" unary(AuditRequest)
            => audit, Verb(Operate), GET "/v1/audit" query;
        BACKUP "Backup" server_streaming(BackupRequest)
            => backup_stream, Verb(Operate), GET "/v1/backup" backup;
        MEMBERS "Members" unary(MembersRequest)
            => members, Verb(Operate), GET "/v1/members" query;
        ADD_MEMBER "AddMember" unary(AddMemberRequest)
            => add_member, Verb(Operate), POST "/v1/members/add" body;
        PROMOTE_MEMBER "PromoteMember" unary(PromoteMemberRequest)
            => promote_member, Verb(Operate), POST "/v1/members/promote" body;
        REMOVE_MEMBER "RemoveMember" unary(RemoveMemberRequest)
            => remove_member, Verb(Operate), POST "/v1/members/remove" body;
        TRANSFER_LEADER "TransferLeader" unary(TransferLeaderRequest)
            => transfer_leader, Verb(Operate), POST "/v1/leader/transfer" body;
        RAISE_FORMAT "RaiseFormat" unary(RaiseFormatRequest)
            => raise_format, Verb(Operate), POST "/v1/format/raise" body;
    }

    MemberService {
        UPDATE_MEMBER "Update" unary(UpdateMemberRequest)
            => update_member, Verb(Operate), POST "/v1/members/update" body;
    }
}

/// The loss stream of one session. It exists only in JSON, because in gRPC the keepalive stream
/// carries the notices.
pub(crate) const LOSSES: Rpc = Rpc {
    name: "/v1/sessions/{id}/losses",
    needs: OwnSession,
};
pub(crate) const LOSSES_OF_MANY: Rpc = Rpc {
    name: "/v1/losses",
    needs: OwnSession,
};
/// The JSON route that renews several sessions, like a batch on gRPC's keepalive stream. It is
/// checked and counted as [`KEEP_ALIVE`].
pub(crate) const KEEP_ALIVE_MANY: &str = "/v1/keepalives";
pub(crate) const JWKS: &str = "/.well-known/jwks.json";
pub(crate) const LIVE: &str = "/livez";
pub(crate) const READY: &str = "/readyz";
pub(crate) const OPENAPI: &str = "/openapi.json";

/// Returns the JSON routes of the client listener: the routes in the table of RPCs, and the routes that
/// are not in the proto. The document that describes them all is not among them.
pub(crate) fn json_routes() -> Router<Api> {
    rpc_json_routes()
        .route(LOSSES.name, get(http::losses))
        .route(LOSSES_OF_MANY.name, post(http::losses_of_many))
        .route(KEEP_ALIVE_MANY, post(http::keep_alive_many))
        .route("/", get(http::index))
        .route(JWKS, get(http::jwks))
        .route(LIVE, get(|| async { "ok" }))
        .route(READY, get(http::ready))
}

/// The values of the `rpc` label of the latency histogram. Watches and backups are not timed,
/// because they last as long as their callers read.
pub fn timed_calls() -> impl Iterator<Item = &'static str> {
    let is_timed = |rpc: &&Rpc| ![WATCH, BACKUP].contains(rpc);
    let names = ALL.iter().filter(is_timed).map(|rpc| rpc.name);
    names.chain([latency::WAITING_ACQUIRE])
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::{ALL, BUNDLE, Nothing, PROVE_QUORUM};

    #[test]
    fn the_table_names_each_method_of_the_proto_once() {
        let set = prost_types::FileDescriptorSet::decode(epoch_proto::PUBLIC_DESCRIPTORS).unwrap();
        let files = set.file.iter().filter(|file| file.package() == "epochd.v1");
        let mut in_proto = Vec::new();
        for service in files.flat_map(|file| &file.service) {
            let methods = service.method.iter();
            in_proto.extend(methods.map(|method| format!("{}.{}", service.name(), method.name())));
        }
        let mut in_table: Vec<_> = ALL.iter().map(|rpc| rpc.name).collect();
        in_table.sort_unstable();
        in_proto.sort_unstable();
        assert_eq!(in_table, in_proto);
    }

    #[test]
    fn only_what_a_verifier_needs_is_served_without_a_credential() {
        let public: Vec<_> = ALL.iter().filter(|rpc| rpc.needs == Nothing).collect();
        assert_eq!(public, [&BUNDLE, &PROVE_QUORUM]);
    }
}
