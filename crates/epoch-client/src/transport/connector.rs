//! Connections in memory, which replace TCP in tests.

use std::pin::Pin;
use std::sync::Arc;
use std::{fmt, io};

use tokio::io::DuplexStream;
use tonic::codegen::http::Uri;

type Connecting = Pin<Box<dyn Future<Output = io::Result<DuplexStream>> + Send>>;

/// Makes connections in memory, for tests.
#[derive(Clone)]
pub struct Connector(Arc<dyn Fn(Uri) -> Connecting + Send + Sync>);

impl Connector {
    /// `connect` returns this side's end of a connection to the node at that address.
    pub fn new<F>(connect: impl Fn(Uri) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<DuplexStream>> + Send + 'static,
    {
        Self(Arc::new(move |uri| Box::pin(connect(uri))))
    }

    pub(super) fn connect(&self, uri: Uri) -> Connecting {
        self.0(uri)
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Connector")
    }
}
