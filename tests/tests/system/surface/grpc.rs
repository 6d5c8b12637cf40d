//! This file tests what only gRPC has: health, reflection, and keepalives as a stream.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_proto::v1::KeepAliveRequest;
use epoch_proto::v1::session_service_client::SessionServiceClient;
use epoch_tests::caller::channel;
use epoch_tests::json_client::JsonClient;
use epoch_tests::shell::Shell;
use epoch_tests::wait;
use tonic::transport::Channel;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test system"]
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
    one_stream_renews_many_sessions(&client, channel).await?;
    shell.cluster.unharmed()
}

async fn lists_its_services(channel: Channel) -> Result<()> {
    let request = tokio_stream::once(ServerReflectionRequest {
        host: String::new(),
        message_request: Some(MessageRequest::ListServices(String::new())),
    });
    let mut reflection = ServerReflectionClient::new(channel);
    let mut stream = reflection.server_reflection_info(request).await?;
    let response = stream.get_mut().message().await?.context("no response")?;
    let Some(MessageResponse::ListServicesResponse(list)) = response.message_response else {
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
