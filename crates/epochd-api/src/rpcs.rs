//! The table of RPCs. Each row yields the gRPC method, the JSON route, the call by which a follower
//! forwards the request, the access rule, and the operation in the OpenAPI document.
//!
//! To add an RPC: declare it in the proto, add a row here, and write its handler as a method of
//! [`Api`] in the file of its subject.

use axum::Router;
use axum::routing::{delete, get, post, put};
use epoch_proto::batch;
use epoch_proto::v1::*;
use epochd_machine::Verb::{Acquire, Operate, Read, Revoke};
use futures::TryFutureExt as _;
use tonic::transport::Channel;
use tonic::{Request, Response, Streaming};
use tower::Service as _;

use crate::auth::needs::Needs::{self, AnyPermission, Nothing, OwnSession, Verb};
use crate::auth::needs::Rpc;
use crate::context::Api;
use crate::error::Result;
use crate::fields::reply::ReplyStream;
use crate::monitoring::latency;
use crate::transport::call::{self, Call, Unary};
use crate::transport::http;

/// The size limit of a gRPC request. As with the JSON limit, a request fits even with every field
/// at its longest.
const MESSAGE_BYTES_MAX: usize = 64 << 10;

/// Starts a call of one gRPC service.
pub(crate) type GrpcService = fn(Api, call::Request) -> Call;

/// Where an RPC is served as JSON.
#[derive(Debug)]
pub(crate) struct JsonRoute {
    pub(crate) rpc: Rpc,
    /// The HTTP method, in lower case.
    pub(crate) method: &'static str,
    pub(crate) path: &'static str,
}

/// Expands the table below. A row reads:
///
/// ```text
/// CONSTANT "Method" tonic_method(Request) -> Reply [as StreamType]
///     => handler, what the caller needs, HTTP method "path" JSON form;
/// ```
///
/// The JSON form is `body`, `query`, or the name of a function in [`http`].
macro_rules! rpcs {
    ($($service:ident in $server_mod:ident::$server:ident, $client:ty {$(
        $rpc:ident $name:literal $method:ident($request:ty) -> $reply:ty $(as $stream:ident)?
            => $handler:ident, $needs:expr, $http_method:ident $path:literal $json:ident;
    )*})*) => {
        $($(
            pub(crate) const $rpc: Rpc = Rpc {
                name: concat!(stringify!($service), ".", $name),
                needs: $needs,
            };
            rpcs!(@unary $($stream)? ($request) -> $reply, $rpc, $handler, $client, $method);
        )*)*

        $(#[tonic::async_trait]
        impl $server_mod::$service for Api {$(
            $(type $stream = $reply;)?

            async fn $method(&self, request: Request<$request>) -> tonic::Result<Response<$reply>> {
                let reply = rpcs!(@handle $($stream)? ($handler, self, request.into_inner())).await;
                Ok(Response::new(self.count_refusal(reply)?))
            }
        )*})*

        /// The public gRPC service of this name. Clients call it, and so do followers that forward.
        pub(crate) fn grpc_service(name: &str) -> Option<GrpcService> {
            match name {
                $($server_mod::SERVICE_NAME => Some(|api, request| {
                    let server = $server_mod::$server::new(api);
                    server.max_decoding_message_size(MESSAGE_BYTES_MAX).call(request)
                }),)*
                batch_service_server::SERVICE_NAME => Some(|api, request| {
                    let server = batch_service_server::BatchServiceServer::new(api);
                    server.max_decoding_message_size(batch::MESSAGE_BYTES_MAX).call(request)
                }),
                _ => None,
            }
        }

        fn rpc_json_routes() -> Router<Api> {
            Router::new()$($(.route($path, $http_method(rpcs!(@json $json $request))))*)*
        }

        pub(crate) const JSON_ROUTES: &[JsonRoute] =
            &[$($(JsonRoute { rpc: $rpc, method: stringify!($http_method), path: $path },)*)*];

        pub(crate) const ALL: &[Rpc] = &[$($($rpc,)*)*];
    };
    (@handle $stream:ident ($handler:ident, $api:expr, $request:expr)) => {
        Api::$handler($api, $request)
    };
    (@handle ($handler:ident, $api:expr, $request:expr)) => { $request.handle($api) };
    (@unary $stream:ident $($not_unary:tt)*) => {};
    (@unary ($request:ty) -> $reply:ty, $rpc:ident, $handler:ident, $client:ty, $method:ident) => {
        impl Unary for $request {
            type Reply = $reply;

            fn handle(self, api: &Api) -> impl Future<Output = Result<$reply>> + Send {
                let series = latency::series($rpc, &self);
                let handling = api.timed(series, api.traced($rpc, Api::$handler(api, self)));
                handling.or_else(move |error| async move { Err(Box::pin(api.confirm_denial(error)).await) })
            }

            async fn send(request: Request<Self>, to: Channel) -> tonic::Result<Response<$reply>> {
                <$client>::new(to).$method(request).await
            }
        }
    };
    (@json body $request:ty) => { http::from_body::<$request> };
    (@json query $request:ty) => { http::from_query::<$request> };
    (@json $own:ident $request:ty) => { http::$own };
}

rpcs! {
    SessionService in session_service_server::SessionServiceServer,
        session_service_client::SessionServiceClient<_>
    {
        OPEN "Open" open(OpenRequest) -> Session
            => open, Verb(Acquire), post "/v1/sessions" body;
        KEEP_ALIVE "KeepAlive" keep_alive(Streaming<KeepAliveRequest>)
            -> ReplyStream<KeepAliveResponse> as KeepAliveStream
            => keep_alive_stream, OwnSession, post "/v1/sessions/{id}/keepalive" keep_alive;
        CLOSE "Close" close(CloseRequest) -> CloseResponse
            => close, OwnSession, delete "/v1/sessions/{id}" close;
        GET_SESSION "Get" get(GetSessionRequest) -> SessionState
            => get_session, OwnSession, get "/v1/sessions/{id}" get_session;
        LIST_SESSIONS "List" list(ListSessionsRequest) -> ListSessionsResponse
            => list_sessions, AnyPermission, get "/v1/sessions" query;
    }

    TaskService in task_service_server::TaskServiceServer,
        task_service_client::TaskServiceClient<_>
    {
        GET_TASK "Get" get(GetTaskRequest) -> TaskState
            => get_task, AnyPermission, get "/v1/task" query;
        CLEAR_TASK "Clear" clear(ClearTaskRequest) -> ClearTaskResponse
            => clear_task, Verb(Operate), post "/v1/task/clear" body;
    }

    EpochService in epoch_service_server::EpochServiceServer,
        epoch_service_client::EpochServiceClient<_>
    {
        ACQUIRE "Acquire" acquire(AcquireRequest) -> Grant
            => acquire, Verb(Acquire), post "/v1/acquire" acquire;
        ACQUIRE_MANY "AcquireMany" acquire_many(AcquireManyRequest) -> AcquireManyResponse
            => acquire_many, Verb(Acquire), post "/v1/acquire-many" body;
        CANCEL_WAIT "CancelWait" cancel_wait(CancelWaitRequest) -> CancelWaitResponse
            => cancel_wait, OwnSession, post "/v1/cancel-wait" body;
        RELEASE "Release" release(ReleaseRequest) -> ReleaseResponse
            => release, OwnSession, post "/v1/release" body;
        TRANSFER "Transfer" transfer(TransferRequest) -> TransferResponse
            => transfer, OwnSession, post "/v1/transfer" body;
        REVOKE "Revoke" revoke(RevokeRequest) -> RevokeResponse
            => revoke, Verb(Revoke), post "/v1/revoke" body;
        CERTIFY "Certify" certify(CertifyRequest) -> CertifyResponse
            => certify, Verb(Acquire), post "/v1/certify" body;
        GET "Get" get(GetRequest) -> ScopeState
            => get, Verb(Read), get "/v1/scope" query;
        LIST "List" list(ListRequest) -> ListResponse
            => list, Verb(Read), get "/v1/scopes" query;
        WATCH "Watch" watch(WatchRequest) -> ReplyStream<WatchResponse> as WatchStream
            => watch_stream, Verb(Read), get "/v1/watch" watch;
    }

    RecordService in record_service_server::RecordServiceServer,
        record_service_client::RecordServiceClient<_>
    {
        GET_RECORD "Get" get(GetRecordRequest) -> Record
            => get_record, Verb(Read), get "/v1/record" query;
        PUT_RECORD "Put" put(PutRecordRequest) -> PutRecordResponse
            => put_record, Verb(Acquire), put "/v1/record" put_record;
        DELETE_RECORD "Delete" delete(DeleteRecordRequest) -> DeleteRecordResponse
            => delete_record, Verb(Acquire), delete "/v1/record" delete_record;
    }

    RecordListService in record_list_service_server::RecordListServiceServer,
        record_list_service_client::RecordListServiceClient<_>
    {
        LIST_RECORDS "List" list(ListRecordsRequest) -> ListRecordsResponse
            => list_records, Verb(Read), get "/v1/records" query;
    }

    HistoryService in history_service_server::HistoryServiceServer,
        history_service_client::HistoryServiceClient<_>
    {
        LIST_HISTORY "List" list(ListHistoryRequest) -> ListHistoryResponse
            => list_history, Verb(Read), get "/v1/history" query;
        HISTORY_CHECKPOINT "Checkpoint" checkpoint(HistoryCheckpointRequest)
            -> HistoryCheckpointResponse
            => history_checkpoint, Verb(Read), get "/v1/history/checkpoint" query;
        HISTORY_ENTRIES "Entries" entries(HistoryEntriesRequest) -> HistoryEntriesResponse
            => history_entries, Verb(Read), get "/v1/history/entries" query;
    }

    TrustService in trust_service_server::TrustServiceServer,
        trust_service_client::TrustServiceClient<_>
    {
        BUNDLE "Bundle" bundle(BundleRequest) -> BundleResponse
            => bundle, Nothing, get "/v1/bundle" bundle;
        KEYS "Keys" keys(KeysRequest) -> KeysResponse
            => keys, AnyPermission, get "/v1/keys" query;
        ROTATE "Rotate" rotate(RotateRequest) -> RotateResponse
            => rotate, Verb(Operate), post "/v1/keys/rotate" body;
        RETIRE "Retire" retire(RetireRequest) -> RetireResponse
            => retire, Verb(Operate), post "/v1/keys/retire" body;
        PUT_BUNDLE "PutBundle" put_bundle(PutBundleRequest) -> PutBundleResponse
            => put_bundle, Verb(Operate), post "/v1/bundle" body;
        PUT_STATEMENT "PutStatement" put_statement(PutStatementRequest) -> PutStatementResponse
            => put_statement, Verb(Operate), post "/v1/statement" body;
    }

    PermissionService in permission_service_server::PermissionServiceServer,
        permission_service_client::PermissionServiceClient<_>
    {
        GRANT_PERMISSION "Grant" grant(GrantPermissionRequest) -> GrantPermissionResponse
            => grant_permission, Verb(Operate), post "/v1/permissions/grant" body;
        REVOKE_PERMISSION "Revoke" revoke(RevokePermissionRequest) -> RevokePermissionResponse
            => revoke_permission, Verb(Operate), post "/v1/permissions/revoke" body;
        LIST_PERMISSIONS "List" list(ListPermissionsRequest) -> ListPermissionsResponse
            => list_permissions, Verb(Operate), get "/v1/permissions" query;
        ADD_TOKEN "AddToken" add_token(AddTokenRequest) -> AddTokenResponse
            => add_token, Verb(Operate), post "/v1/tokens/add" body;
        REMOVE_TOKEN "RemoveToken" remove_token(RemoveTokenRequest) -> RemoveTokenResponse
            => remove_token, Verb(Operate), post "/v1/tokens/remove" body;
        SET_LIMITS "SetLimits" set_limits(SetLimitsRequest) -> SetLimitsResponse
            => set_limits, Verb(Operate), post "/v1/limits" body;
    }

    IdentityService in identity_service_server::IdentityServiceServer,
        identity_service_client::IdentityServiceClient<_>
    {
        PUT_IDENTITY_RULE "PutRule" put_rule(PutIdentityRuleRequest) -> PutIdentityRuleResponse
            => put_identity_rule, Verb(Operate), post "/v1/identity/put" body;
        REMOVE_IDENTITY_RULE "RemoveRule" remove_rule(RemoveIdentityRuleRequest)
            -> RemoveIdentityRuleResponse
            => remove_identity_rule, Verb(Operate), post "/v1/identity/remove" body;
        LIST_IDENTITY_RULES "ListRules" list_rules(ListIdentityRulesRequest)
            -> ListIdentityRulesResponse
            => list_identity_rules, Verb(Operate), get "/v1/identity" query;
        WHO_AM_I "WhoAmI" who_am_i(WhoAmIRequest) -> WhoAmIResponse
            => who_am_i, Needs::Credential, get "/v1/whoami" query;
    }

    ClusterService in cluster_service_server::ClusterServiceServer,
        cluster_service_client::ClusterServiceClient<_>
    {
        STATUS "Status" status(StatusRequest) -> StatusResponse
            => status, AnyPermission, get "/v1/cluster" status;
        AUDIT "Audit" audit(AuditRequest) -> AuditResponse
            => audit, Verb(Operate), get "/v1/audit" query;
        BACKUP "Backup" backup(BackupRequest) -> ReplyStream<BackupResponse> as BackupStream
            => backup_stream, Verb(Operate), get "/v1/backup" backup;
        MEMBERS "Members" members(MembersRequest) -> MembersResponse
            => members, Verb(Operate), get "/v1/members" query;
        ADD_MEMBER "AddMember" add_member(AddMemberRequest) -> AddMemberResponse
            => add_member, Verb(Operate), post "/v1/members/add" body;
        PROMOTE_MEMBER "PromoteMember" promote_member(PromoteMemberRequest) -> PromoteMemberResponse
            => promote_member, Verb(Operate), post "/v1/members/promote" body;
        REMOVE_MEMBER "RemoveMember" remove_member(RemoveMemberRequest) -> RemoveMemberResponse
            => remove_member, Verb(Operate), post "/v1/members/remove" body;
        TRANSFER_LEADER "TransferLeader" transfer_leader(TransferLeaderRequest)
            -> TransferLeaderResponse
            => transfer_leader, Verb(Operate), post "/v1/leader/transfer" body;
        RAISE_FORMAT "RaiseFormat" raise_format(RaiseFormatRequest) -> RaiseFormatResponse
            => raise_format, Verb(Operate), post "/v1/format/raise" body;
    }

    MemberService in member_service_server::MemberServiceServer,
        member_service_client::MemberServiceClient<_>
    {
        UPDATE_MEMBER "Update" update(UpdateMemberRequest) -> UpdateMemberResponse
            => update_member, Verb(Operate), post "/v1/members/update" body;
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

/// The JSON routes of the client listener: those of the table, and those that are not in the proto.
pub(crate) fn json_routes() -> Router<Api> {
    rpc_json_routes()
        .route(LOSSES.name, get(http::losses))
        .route(LOSSES_OF_MANY.name, post(http::losses_of_many))
        .route(KEEP_ALIVE_MANY, post(http::keep_alive_many))
        .route(OPENAPI, get(http::openapi))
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

    use super::{ALL, BUNDLE, Nothing};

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
    fn only_the_signed_trust_bundle_is_served_without_a_credential() {
        let public: Vec<_> = ALL.iter().filter(|rpc| rpc.needs == Nothing).collect();
        assert_eq!(public, [&BUNDLE]);
    }
}
