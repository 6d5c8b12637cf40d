//! Reading a JSON request's body within limits of size and time, and parsing it.

use std::borrow::Cow;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{FromRequest, Request};
use axum::http::header;
use epoch_core::{Reason, decode_text, decode_text_lossy};
use futures::StreamExt as _;
use serde::de::DeserializeOwned;

use crate::error::{ApiError, Result};

/// The size limit of a JSON request. A request fits even with every field at its longest and
/// escaped.
const BODY_BYTES_MAX: usize = 64 << 10;
/// How much of an oversized body the node reads before it refuses the request. If the node cut the
/// caller off while it was still sending, the caller might never see the refusal.
const DRAINED_BYTES_MAX: usize = 4 << 20;
/// How long a body may take to arrive.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The whole body, or why it could not be read.
#[derive(Debug)]
pub struct JsonBody(Result<Bytes>);

impl JsonBody {
    /// Returns the body as it was sent, or an error that says why it could not be read.
    pub fn bytes(&self) -> Result<&[u8]> {
        self.0.as_deref().map_err(Clone::clone)
    }

    /// Parses a body that the caller may leave out. `null` also means no body, because that is what
    /// Go and Java encode for a request without a value.
    pub(crate) fn parse_optional<T: DeserializeOwned + Default>(&self) -> Result<T> {
        match self.text()?.trim_ascii() {
            "" | "null" => Ok(T::default()),
            text => parse_object(text),
        }
    }

    /// Parses the body as a JSON object. The error names the field at fault, or a wrong encoding.
    pub(crate) fn parse<T: DeserializeOwned>(&self) -> Result<T> {
        parse_object(&self.text()?)
    }

    fn text(&self) -> Result<Cow<'_, str>> {
        match self.bytes()? {
            [0x1f, 0x8b, ..] => Err(invalid("it is compressed with gzip: send it uncompressed")),
            bytes => decode_text(bytes).map_err(invalid),
        }
    }
}

fn parse_object<T: DeserializeOwned>(text: &str) -> Result<T> {
    // Refuse an array too. serde would read its items as the fields in order, whatever the caller
    // meant.
    if !text.trim_ascii_start().starts_with('{') {
        return Err(invalid("it is not a JSON object"));
    }
    let mut json = serde_json::Deserializer::from_str(text);
    let parsed = serde_path_to_error::deserialize(&mut json).map_err(field_error)?;
    json.end().map_err(invalid)?;
    Ok(parsed)
}

/// Builds an error that names the field at fault, unless the JSON itself is malformed.
fn field_error(error: serde_path_to_error::Error<serde_json::Error>) -> ApiError {
    match error.inner().is_data() && error.path().iter().len() > 0 {
        true => ApiError::field(&error.path().to_string(), error.inner()),
        false => invalid(error.inner()),
    }
}

fn invalid(why: impl std::fmt::Display) -> ApiError {
    ApiError::invalid(format_args!("the body: {why}"))
}

impl<S: Sync> FromRequest<S> for JsonBody {
    type Rejection = !;

    async fn from_request(
        request: Request,
        _state: &S,
    ) -> std::result::Result<Self, Self::Rejection> {
        let reading = tokio::time::timeout(BODY_TIMEOUT, read(request));
        let late = |_elapsed| {
            ApiError::invalid(format!("the body has not arrived within {BODY_TIMEOUT:?}"))
        };
        Ok(Self(reading.await.map_err(late).flatten()))
    }
}

async fn read(request: Request) -> Result<Bytes> {
    let encoding = request.headers().get(header::CONTENT_ENCODING).cloned();
    let mut parts = request.into_body().into_data_stream();
    let mut body = Vec::new();
    let mut length = 0_usize;
    while let Some(part) = parts.next().await {
        let part =
            part.map_err(|_broken_off| ApiError::invalid("the body did not arrive whole"))?;
        length = length.saturating_add(part.len());
        if length <= BODY_BYTES_MAX {
            body.extend_from_slice(&part);
        } else if length > DRAINED_BYTES_MAX {
            break;
        }
    }
    if length > BODY_BYTES_MAX {
        let message = format!("the body is over {BODY_BYTES_MAX} bytes");
        return Err(ApiError::new(Reason::TooLarge, message));
    }
    // Ignore `Content-Encoding` if the body is plain JSON: some clients put a character set into
    // that header.
    let is_plain =
        || body.is_empty() || decode_text_lossy(&body).trim_ascii_start().starts_with('{');
    match encoding.filter(|_| !is_plain()) {
        Some(encoding) => Err(invalid(format_args!(
            "Content-Encoding {encoding:?} is not supported: send uncompressed JSON"
        ))),
        None => Ok(body.into()),
    }
}
