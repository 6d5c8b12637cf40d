//! Calls an RPC that has one request and one reply. The call is batched if possible, and otherwise
//! sent alone.
//!
//! Only [`ClientTransport::unary`] knows the types of the messages. The retries below it are compiled
//! once, not for each RPC in each crate that calls it.

use std::any::Any;
use std::pin::Pin;
use std::time::Duration;

use epoch_proto::unary::{self, Unary};
use prost::bytes::Bytes;
use tokio::time::{Instant, timeout};
use tonic::{Extensions, Request, Response, Status};

use super::ClientTransport;
use super::batch::TryPath;
use super::channel::Channel;
use super::tries::CallEffect;
use crate::error::Error;

/// How long one call waits at a node. A longer wait is a series of calls, because proxies end a
/// silent call: HAProxy after 50 s, and nginx after 60 s. The next call has the same request id, so
/// it keeps the place in the queue.
const SILENCE_MAX: Duration = Duration::from_secs(40);

/// Encodes a try's request, given what is left of the wait.
type EncodeRequest<'a> = &'a (dyn Fn(Duration) -> Vec<u8> + Sync);

type AnyReply = Box<dyn Any + Send>;

/// How to send a call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallTerms {
    pub(crate) effect: CallEffect,
    /// How long a node may hold the request, on top of the call's deadline.
    pub(crate) wait: Duration,
    /// The method's name in a batch, or `None` if the call is always sent alone.
    pub(crate) batch_method: Option<&'static str>,
}

/// An RPC, without the types of its messages.
#[derive(Clone, Copy)]
struct Method {
    path: &'static str,
    decode: fn(&[u8]) -> Result<AnyReply, Status>,
}

impl ClientTransport {
    /// Calls the RPC whose request is `R`, with retries. `encode` returns each try's request.
    pub(crate) async fn unary<R: Unary>(
        &self,
        terms: CallTerms,
        encode: EncodeRequest<'_>,
    ) -> Result<R::Reply, Error> {
        let method = Method {
            path: R::PATH,
            decode: |encoded| Ok(Box::new(unary::decode::<R::Reply>(encoded)?)),
        };
        let reply = self.call_method(method, terms, encode).await?.downcast();
        Ok(*reply.expect("`decode` has boxed this type"))
    }

    fn call_method<'a>(
        &'a self,
        method: Method,
        terms: CallTerms,
        encode: EncodeRequest<'a>,
    ) -> Pin<Box<dyn Future<Output = Result<AnyReply, Error>> + Send + 'a>> {
        let send = move |path: TryPath, request: Request<Duration>| async move {
            let left = *request.get_ref();
            let batched = match terms.batch_method {
                Some(name) => path.send_batched(name, || encode(left)).await,
                None => None,
            };
            let answer = match batched {
                Some(answer) => answer?.map(Bytes::from),
                // Boxed, so that a batched call's future stays small.
                None => Box::pin(send_alone(path.channel, method.path, request, encode)).await?,
            };
            let (metadata, encoded, extensions) = answer.into_parts();
            let reply = (method.decode)(&encoded)?;
            Ok(Response::from_parts(metadata, reply, extensions))
        };
        Box::pin(self.call(terms.effect, terms.wait, send))
    }
}

/// Sends one try outside a batch. `request` has the try's metadata, and what is left of its wait.
async fn send_alone(
    channel: Channel,
    path: &'static str,
    request: Request<Duration>,
    encode: EncodeRequest<'_>,
) -> Result<Response<Bytes>, Status> {
    if *request.get_ref() <= SILENCE_MAX {
        return unary::call(channel, path, request.map(encode)).await;
    }
    let (metadata, _, mut left) = request.into_parts();
    let wait_end = Instant::now() + left;
    loop {
        let request = Request::from_parts(metadata.clone(), Extensions::new(), encode(left));
        if let Ok(answer) = timeout(SILENCE_MAX, unary::call(channel.clone(), path, request)).await
        {
            return answer;
        }
        left = wait_end.saturating_duration_since(Instant::now());
    }
}
