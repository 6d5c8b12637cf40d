//! This proxy repeats some calls of the workers that use the client library. It sends each copy
//! byte for byte, after a delay, to a random node.

use std::time::Duration;

use http_body_util::{BodyExt as _, Full};
use tokio::time::sleep;
use tonic::body::Body;
use tonic::codegen::{Bytes, http};
use tower::ServiceExt as _;

use crate::caller::Caller;
use crate::cluster::OPERATOR;
use crate::network::Network;
use crate::{MachineId, Millis, recording};

const POLL: Duration = Duration::from_millis(100);
/// A copy's longest delay is chosen from these values. Most are short, so that most copies arrive
/// while their grant is still held.
const DELAYS_MAX: [Millis; 4] = [100, 500, 1_000, 6_000];
/// The size of gRPC's prefix before each message: a flag and the message's length.
const PREFIX_BYTES: usize = 5;

/// A copy of one gRPC message of a request. A message on a stream of batches contains several
/// calls.
pub(crate) type CallCopy = http::Request<Bytes>;

/// Passes a request on to its node. If the sender is one of the machines whose calls are repeated,
/// also keeps copies of the request's messages.
pub(crate) fn tap(
    network: &Network,
    from: MachineId,
    request: http::Request<Body>,
) -> http::Request<Body> {
    let path = request.uri().path();
    let is_call = path.starts_with("/epochd.v1.") && !path.ends_with("/KeepAlive");
    if !is_call || !network.links().copied.contains(&from) {
        return request;
    }
    let (head, body) = request.into_parts();
    let (uri, headers) = (head.uri.clone(), head.headers.clone());
    let network = network.clone();
    let mut received = Vec::new();
    let body = body.map_frame(move |frame| {
        received.extend(frame.data_ref().into_iter().flatten());
        while let Some(message) = take_message(&mut received) {
            let mut copy = http::Request::post(uri.clone()).body(message).unwrap();
            *copy.headers_mut() = headers.clone();
            network.links().copies.push(copy);
        }
        frame
    });
    http::Request::from_parts(head, Body::new(body))
}

fn take_message(received: &mut Vec<u8>) -> Option<Bytes> {
    let [_, length @ ..] = *received.first_chunk::<PREFIX_BYTES>()?;
    let end = PREFIX_BYTES + usize::try_from(u32::from_be_bytes(length)).unwrap();
    (end <= received.len()).then(|| received.drain(..end).collect())
}

pub(crate) async fn repeat(caller: Caller, until: Millis) {
    while caller.network.now() < until {
        sleep(POLL).await;
        let copies = std::mem::take(&mut caller.network.links().copies);
        for copy in copies.into_iter().filter(|_| fastrand::u8(0..3) == 0) {
            tokio::spawn(send_late(caller.clone(), copy));
        }
    }
    caller.network.links().copied = 0..0;
    // Never return, because this process must outlive the last copies.
    std::future::pending().await
}

async fn send_late(caller: Caller, copy: CallCopy) {
    let delay_max = fastrand::choice(DELAYS_MAX).unwrap();
    sleep(Duration::from_millis(fastrand::u64(0..delay_max))).await;
    let node = caller.any_node();
    let request = copy.map(|message| Body::new(Full::new(message)));
    let sending = async {
        let answer = caller.connection(node, OPERATOR).oneshot(request).await;
        // Read the whole answer, because a node cancels a call whose answer is not read.
        if let Ok(answer) = answer
            && answer.into_body().collect().await.is_ok()
        {
            recording::with(|recording| recording.reach("a late copy of a call"));
        }
        Ok(())
    };
    drop(caller.bounded(node, caller.ttl, Box::pin(sending)).await);
}
