//! Sends batched calls without the client library, because the library would hide how each call was
//! sent.

use anyhow::Result;
use epoch_proto::batch::Batchable;
use epoch_proto::v1::batch_service_client::BatchServiceClient;
use epoch_proto::v1::{BatchedAnswer, BatchedCall, CallBatch};
use futures::stream;
use tonic::Request;

/// A call without a deadline.
pub fn call<R: Batchable>(request: &R) -> BatchedCall {
    BatchedCall {
        method: R::METHOD.to_owned(),
        request: request.encode_to_vec(),
        ..BatchedCall::default()
    }
}

/// Sends the calls in one message. Returns, in the same order, each call's reason, or its gRPC code
/// if it has no reason.
pub async fn send(url: &str, token: Option<&str>, calls: &[BatchedCall]) -> Result<Vec<String>> {
    let numbered = calls.iter().cloned().zip(1..);
    let calls = numbered
        .map(|(call, id)| BatchedCall { id, ..call })
        .collect();
    let mut request = Request::new(stream::iter([CallBatch { calls }]));
    if let Some(token) = token {
        let bearer = format!("Bearer {token}").parse()?;
        request.metadata_mut().insert("authorization", bearer);
    }
    let mut client = BatchServiceClient::connect(url.to_owned()).await?;
    let mut stream = client.call(request).await?.into_inner();
    let mut answers = Vec::new();
    while let Some(batch) = stream.message().await? {
        answers.extend(batch.answers);
    }
    answers.sort_by_key(|answer| answer.id);
    Ok(answers.into_iter().map(outcome).collect())
}

fn outcome(answer: BatchedAnswer) -> String {
    let Err(status) = answer.into_result() else {
        return "Ok".to_owned();
    };
    let reason = epoch_proto::reason_of(&status);
    reason.map_or_else(
        || format!("{:?}", status.code()),
        |reason| reason.to_string(),
    )
}
