//! An API that cannot fence. It records each request as it was on the wire.
//!
//! The API answers with the number of the request. Three request headers change that: `X-Status`
//! sets the status, `X-Delay-Ms` delays the effect, and `X-Hold` leaves the answer to the test. The
//! test also answers all requests for the path `/mcp`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::wait;
use parking_lot::{Mutex, MutexGuard};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

pub(super) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// An HTTP/1 request or response.
#[derive(Debug, Clone, Default)]
pub(super) struct Message {
    pub(super) head: String,
    pub(super) body: String,
}

impl Message {
    /// Reads one message. Only `Content-Length` is understood, so a body with any other framing is
    /// read as an extra message.
    pub(super) async fn read(stream: &mut BufReader<impl AsyncRead + Unpin>) -> Result<Self> {
        let mut message = Self::default();
        while !message.head.ends_with("\r\n\r\n") {
            let count = stream.read_line(&mut message.head).await?;
            ensure!(count > 0, "the connection closed after {:?}", message.head);
        }
        let mut body = vec![0; message.header("content-length").map_or(Ok(0), str::parse)?];
        stream.read_exact(&mut body).await?;
        message.body = String::from_utf8(body)?;
        Ok(message)
    }

    /// A request's target, or a response's status.
    pub(super) fn target(&self) -> &str {
        self.head.split(' ').nth(1).unwrap_or_default()
    }

    pub(super) fn headers(&self, name: &str) -> Vec<&str> {
        let fields = self.head.lines().filter_map(|line| line.split_once(':'));
        let named = fields.filter(|field| field.0.eq_ignore_ascii_case(name));
        named.map(|field| field.1.trim()).collect()
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.headers(name).pop()
    }
}

/// A request that has taken effect, and has no answer yet. Dropping this value closes the
/// connection.
pub(super) struct Held {
    pub(super) request: Message,
    stream: BufReader<Box<dyn Stream>>,
}

impl Held {
    pub(super) async fn write(&mut self, text: &str) -> Result<()> {
        Ok(self.stream.write_all(text.as_bytes()).await?)
    }

    pub(super) async fn answer(mut self, status: u16, body: &str) -> Result<()> {
        self.write(&response(status, "close", body)).await
    }

    /// Answers like an API that has seen the request's idempotency key before.
    pub(super) async fn replay(mut self, status: u16, body: &str) -> Result<()> {
        let headers = "close\r\nIdempotent-Replayed: true";
        self.write(&response(status, headers, body)).await
    }
}

fn response(status: u16, connection: &str, body: &str) -> String {
    format!(
        "HTTP/1.1 {status} Any\r\nContent-Type: application/json\r\nConnection: {connection}\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

#[derive(Default)]
struct State {
    requests: Vec<Message>,
    held: Vec<Held>,
    pages: BTreeMap<String, (u16, String)>,
}

/// The upstream server. It serves until the test's runtime ends.
#[derive(Clone)]
pub(super) struct Upstream {
    pub(super) url: String,
    state: Arc<Mutex<State>>,
}

impl Upstream {
    pub(super) async fn start(port: u16, tls: Option<TlsAcceptor>) -> Result<Self> {
        Self::on(TcpListener::bind(("127.0.0.1", port)).await?, tls)
    }

    pub(super) fn on(listener: TcpListener, tls: Option<TlsAcceptor>) -> Result<Self> {
        let scheme = if tls.is_some() { "https" } else { "http" };
        let upstream = Self {
            url: format!("{scheme}://{}", listener.local_addr()?),
            state: Arc::default(),
        };
        let server = upstream.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                server.adopt(stream, tls.clone());
            }
        });
        Ok(upstream)
    }

    /// Serves a connection in the background.
    pub(super) fn adopt(&self, stream: TcpStream, tls: Option<TlsAcceptor>) {
        let server = self.clone();
        tokio::spawn(async move {
            match tls {
                Some(tls) => server.serve(Box::new(tls.accept(stream).await?)).await,
                None => server.serve(Box::new(stream)).await,
            }
        });
    }

    async fn serve(&self, stream: Box<dyn Stream>) -> Result<()> {
        let mut stream = BufReader::new(stream);
        loop {
            let request = Message::read(&mut stream).await?;
            if let Some(delay) = request.header("x-delay-ms") {
                tokio::time::sleep(Duration::from_millis(delay.parse()?)).await;
            }
            let (status, body) = {
                let mut state = self.state();
                let number = state.requests.len().to_string();
                state.requests.push(request.clone());
                if request.header("x-hold").is_some() || request.target() == "/mcp" {
                    state.held.push(Held { request, stream });
                    return Ok(());
                }
                let status = request.header("x-status").map_or(Ok(200), str::parse)?;
                let page = state.pages.get(request.target()).cloned();
                page.unwrap_or((status, number))
            };
            let response = response(status, "keep-alive", &body);
            stream.write_all(response.as_bytes()).await?;
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Sets the answer to all further requests for `target`.
    pub(super) fn set_page(&self, target: &str, status: u16, body: &str) {
        let page = (status, body.to_owned());
        self.state().pages.insert(target.to_owned(), page);
    }

    /// All requests, in the order in which they took effect.
    pub(super) fn requests(&self) -> Vec<Message> {
        self.state().requests.clone()
    }

    pub(super) fn last(&self) -> Result<Message> {
        self.state().requests.last().cloned().context("no request")
    }

    /// How many requests were for `/path`.
    pub(super) fn count(&self, path: &str) -> usize {
        let (state, target) = (self.state(), format!("/{path}"));
        state
            .requests
            .iter()
            .filter(|it| it.target() == target)
            .count()
    }

    /// Waits for the next request for `/path` that the test must answer.
    pub(super) async fn held(&self, path: &str) -> Result<Held> {
        let target = format!("/{path}");
        wait::until(&format!("the upstream has {target}"), async || {
            let held = &mut self.state().held;
            let index = held.iter().position(|it| it.request.target() == target);
            Ok(held.remove(index.context("it has not")?))
        })
        .await
    }
}
