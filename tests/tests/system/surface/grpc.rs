//! This file tests what only gRPC has: health, reflection, and keepalives as a stream.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_proto::v1::KeepAliveRequest;
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epoch_tests::caller::channel;
use epoch_tests::json_client::JsonClient;
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use prost::Message as _;
use prost_types::FileDescriptorProto;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_client_port_has_health_reflection_and_keepalive_streams() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let client = shell.http()?;
    let channel = channel(client.url())?;
    let mut health = HealthClient::new(channel.clone());
    wait::until("the node is serving", async || {
        let response = health.check(HealthCheckRequest::default()).await?;
        ensure!(response.get_ref().status() == ServingStatus::Serving);
        Ok(())
    })
    .await?;
    lists_its_services(channel.clone()).await?;
    describes_the_details_of_a_refusal(channel.clone()).await?;
    names_packages_for_go_and_java(channel.clone()).await?;
    one_stream_renews_many_sessions(&client, channel).await?;
    shell.cluster.unharmed()
}

async fn reflect(channel: Channel, request: MessageRequest) -> Result<MessageResponse> {
    let request = tokio_stream::once(ServerReflectionRequest {
        host: String::new(),
        message_request: Some(request),
    });
    let mut reflection = ServerReflectionClient::new(channel);
    let mut stream = reflection.server_reflection_info(request).await?;
    let response = stream.get_mut().message().await?.context("no response")?;
    response.message_response.context("an empty response")
}

async fn reflected_file(channel: Channel, request: MessageRequest) -> Result<FileDescriptorProto> {
    let response = reflect(channel, request).await?;
    let MessageResponse::FileDescriptorResponse(files) = response else {
        bail!("not a file: {response:?}");
    };
    let file = files.file_descriptor_proto.first().context("no file")?;
    Ok(FileDescriptorProto::decode(file.as_slice())?)
}

/// grpcurl asks for the type of each detail of a status, and then for that file's imports.
async fn describes_the_details_of_a_refusal(channel: Channel) -> Result<()> {
    let symbol = MessageRequest::FileContainingSymbol("google.rpc.ErrorInfo".to_owned());
    for import in reflected_file(channel.clone(), symbol).await?.dependency {
        reflected_file(channel.clone(), MessageRequest::FileByFilename(import)).await?;
    }
    Ok(())
}

async fn names_packages_for_go_and_java(channel: Channel) -> Result<()> {
    for name in ["epochd/v1/epochd.proto", "epochd/v1/batch.proto"] {
        let request = MessageRequest::FileByFilename(name.to_owned());
        let file = reflected_file(channel.clone(), request).await?;
        let options = file.options.context("no options")?;
        assert_eq!(options.go_package(), "epochd/v1;epochdv1", "{name}");
        assert_eq!(options.java_package(), "epochd.v1", "{name}");
        assert!(options.java_multiple_files(), "{name}");
    }
    Ok(())
}

async fn lists_its_services(channel: Channel) -> Result<()> {
    let response = reflect(channel, MessageRequest::ListServices(String::new())).await?;
    let MessageResponse::ListServicesResponse(list) = response else {
        bail!("not a list of services: {response:?}");
    };
    for name in ["Session", "Epoch", "Cluster"].map(|name| format!("epochd.v1.{name}Service")) {
        ensure!(list.service.iter().any(|it| it.name == name), "{list:?}");
    }
    Ok(())
}

async fn one_stream_renews_many_sessions(client: &JsonClient, channel: Channel) -> Result<()> {
    let mut expected = BTreeMap::new();
    for number in 0..8 {
        let id = client.open("holder", "60500ms").await?;
        let mut response = (None, Some((60, 500_000_000)));
        if number == 3 {
            client
                .raw("DELETE", &format!("/v1/sessions/{id}"), "")
                .await?
                .ok()?;
            response = (Some("SESSION_EXPIRED".to_owned()), None);
        }
        expected.insert(id, response);
    }
    let requests = expected
        .clone()
        .into_keys()
        .map(|session_id| KeepAliveRequest {
            session_id,
            ..KeepAliveRequest::default()
        });
    let mut sessions = SessionServiceClient::new(channel);
    let mut stream = sessions.keep_alive(tokio_stream::iter(requests)).await?;
    let mut found = BTreeMap::new();
    while let Some(response) = stream.get_mut().message().await? {
        let ttl = response.ttl.map(|ttl| (ttl.seconds, ttl.nanos));
        found.insert(response.session_id, (response.reason, ttl));
    }
    assert_eq!(found, expected);
    Ok(())
}
