//! Real S3 servers on free ports, and a proxy that holds requests and loses or replaces answers.

use std::env;
use std::fs::{self, File};
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::command_line::{Subprocess, run};
use crate::ports::Ports;
use crate::wait;

/// The bucket that every server has.
pub const BUCKET: &str = "bucket";
const HOST: &str = "127.0.0.1";
const KEY: &str = "test-key";
const SECRET: &str = "test-secret";
/// The four servers in a SeaweedFS process. They use eight consecutive ports: first their HTTP
/// ports, then their gRPC ports.
const PARTS: [&str; 4] = ["s3", "master", "volume", "filer"];

/// The variables that make an S3 client use this port, and look for no other credentials.
fn client_env(port: u16) -> Vec<(&'static str, String)> {
    let variables = [
        ("AWS_ENDPOINT_URL", &*format!("http://{HOST}:{port}")),
        ("AWS_ACCESS_KEY_ID", KEY),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
        ("AWS_REGION", "us-east-1"),
        ("AWS_ALLOW_HTTP", "true"),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("NO_PROXY", HOST),
    ]
    .map(|(name, value)| (name, value.to_owned()));
    variables.into()
}

/// An S3 server with an empty [`BUCKET`]. Dropping it kills the server and deletes its data.
#[derive(Debug)]
pub struct S3Server {
    _process: Subprocess,
    ports: Ports,
    folder: TempDir,
}

impl S3Server {
    /// Starts SeaweedFS, which honours conditional requests.
    pub async fn seaweedfs() -> Result<Self> {
        let ports = Ports::claim()?;
        let mut args = format!(
            "server -dir=. -ip={HOST} -ip.bind={HOST} -master.telemetry=false
            -master.volumeSizeLimitMB=256 -volume.max=30 -filer.localSocket=filer.sock
            -s3 -s3.ip.bind={HOST} -s3.port.iceberg=0 -s3.localSocket=s3.sock"
        );
        for (part, port) in PARTS.iter().zip(ports.client()..) {
            args += &format!(" -{part}.port={port} -{part}.port.grpc={}", port + 4);
        }
        let server = Self::start("weed", &args, ports, TempDir::new()?).await?;
        // Wait until a write succeeds, because SeaweedFS opens its port before it has a volume to
        // write to.
        for (method, key) in [("PUT", ""), ("PUT", "/ready"), ("DELETE", "/ready")] {
            let send = async || server.curl(method, key).await;
            wait::until("SeaweedFS takes writes", send).await?;
        }
        Ok(server)
    }

    /// Starts rclone, which ignores the conditions of conditional requests.
    pub async fn rclone() -> Result<Self> {
        let ports = Ports::claim()?;
        let folder = TempDir::new()?;
        fs::create_dir_all(folder.path().join("data").join(BUCKET))?;
        let args = format!(
            "serve s3 --config /dev/null --addr {HOST}:{} --auth-key {KEY},{SECRET} data",
            ports.client()
        );
        Self::start("rclone", &args, ports, folder).await
    }

    async fn start(program: &str, args: &str, ports: Ports, folder: TempDir) -> Result<Self> {
        let programs = env::var_os("EPOCHD_STORES_BIN").context(
            "set EPOCHD_STORES_BIN to the folder of weed and rclone, or run scripts/test",
        )?;
        let log = File::create(folder.path().join("log"))?;
        let mut command = Command::new(Path::new(&programs).join(program));
        command.args(args.split_whitespace()).current_dir(&folder);
        command.env_clear().env("HOME", folder.path());
        // SeaweedFS takes its administrator's keys from these variables.
        command.envs(client_env(ports.client()));
        let server = Self {
            _process: Subprocess::spawn(command.stdout(log.try_clone()?).stderr(log))?,
            ports,
            folder,
        };
        let connect = async || Ok(TcpStream::connect((HOST, server.ports.client())).await?);
        let log = || fs::read_to_string(server.folder.path().join("log")).unwrap_or_default();
        let connected = wait::until("the S3 server listens", connect).await;
        connected.with_context(log)?;
        Ok(server)
    }

    /// Sends a signed request for the bucket, or with a small body for one of its keys.
    async fn curl(&self, method: &str, key: &str) -> Result<()> {
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--fail-with-body", "--noproxy", HOST, "-X", method])
            .args(["--aws-sigv4", "aws:amz:us-east-1:s3", "--user"])
            .arg(format!("{KEY}:{SECRET}"))
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(["-H", "content-type: text/plain", "--data", key])
            .arg(format!("{}/{BUCKET}{key}", self.endpoint()));
        run(&mut curl).await?.exits(0, &[])
    }

    /// The server's HTTP address.
    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("http://{HOST}:{}", self.ports.client())
    }

    /// The environment of a client that connects directly.
    #[must_use]
    pub fn env(&self) -> Vec<(&'static str, String)> {
        client_env(self.ports.client())
    }

    /// Starts a proxy that holds each request for which `hold` is true, and passes the others on.
    pub async fn proxy(
        &self,
        mut hold: impl FnMut(&Exchange) -> bool + Send + 'static,
    ) -> Result<S3Proxy> {
        let listener = TcpListener::bind((HOST, 0)).await?;
        let port = listener.local_addr()?.port();
        let upstream = self.ports.client();
        let (sender, held) = mpsc::unbounded_channel();
        let mut _task = JoinSet::new();
        _task.spawn(async move {
            let mut reading = JoinSet::new();
            loop {
                tokio::select! {
                    client = listener.accept() => {
                        reading.spawn(Exchange::read(client?.0, upstream));
                    }
                    Some(read) = reading.join_next() => match read? {
                        Ok(exchange) if hold(&exchange) => sender.send(exchange)?,
                        Ok(exchange) => drop(tokio::spawn(exchange.pass())),
                        Err(_client_left) => {}
                    },
                }
            }
        });
        Ok(S3Proxy { port, held, _task })
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        // SeaweedFS has no option to put these sockets in its own folder.
        for (part, port) in PARTS.iter().zip(self.ports.client() + 4..) {
            fs::remove_file(format!("/tmp/seaweedfs-{part}-grpc-{port}.sock")).ok();
        }
    }
}

/// A proxy in front of an [`S3Server`]. It keeps whole requests and answers in memory.
#[derive(Debug)]
pub struct S3Proxy {
    port: u16,
    held: mpsc::UnboundedReceiver<Exchange>,
    _task: JoinSet<Result<()>>,
}

impl S3Proxy {
    /// The environment of a client that connects through this proxy.
    #[must_use]
    pub fn env(&self) -> Vec<(&'static str, String)> {
        client_env(self.port)
    }

    /// Waits for the next held request, which the server has not seen yet.
    pub async fn held(&mut self) -> Result<Exchange> {
        let held = wait::bounded("a request is held", self.held.recv()).await?;
        held.context("the proxy has stopped")
    }
}

/// A request whose client is waiting for the answer. Dropping this value closes the connection
/// without an answer.
#[derive(Debug)]
pub struct Exchange {
    /// The HTTP method, such as `PUT`.
    pub method: String,
    /// The path and the query.
    pub target: String,
    request: Vec<u8>,
    answer: Vec<u8>,
    client: BufReader<TcpStream>,
    upstream: u16,
}

impl Exchange {
    async fn read(client: TcpStream, upstream: u16) -> Result<Self> {
        let mut client = BufReader::new(client);
        let (head, body) = read_message(&mut client, true).await?;
        // Add `Connection: close` to the request. The server repeats it in its answer, so the
        // client does not reuse the connection.
        let head = head.replacen("\r\n", "\r\nConnection: close\r\n", 1);
        let mut words = head.split(' ').map(str::to_owned);
        Ok(Self {
            method: words.next().context("no method")?,
            target: words.next().context("no target")?,
            request: [head.as_bytes(), &body].concat(),
            answer: Vec::new(),
            client,
            upstream,
        })
    }

    /// Sends the request to the server, and holds the answer.
    pub async fn forward(&mut self) -> Result<()> {
        let mut server = BufReader::new(TcpStream::connect((HOST, self.upstream)).await?);
        server.write_all(&self.request).await?;
        let reading = read_message(&mut server, self.method != "HEAD");
        let (head, body) = wait::bounded("the server answers", reading).await??;
        self.answer = [head.as_bytes(), &body].concat();
        Ok(())
    }

    /// Gives the client the server's answer. Forwards the request first, unless that was done.
    pub async fn pass(mut self) -> Result<()> {
        if self.answer.is_empty() {
            self.forward().await?;
        }
        Ok(self.client.write_all(&self.answer).await?)
    }

    /// Gives the client an S3 error, such as 500 `InternalError`, in place of the server's answer.
    pub async fn fail(mut self, status: u16, code: &str) -> Result<()> {
        let head = format!("HTTP/1.1 {status} {code}\r\nConnection: close");
        self.answer = format!("{head}\r\n\r\n<Error><Code>{code}</Code></Error>").into();
        self.pass().await
    }
}

/// Reads an HTTP message's head and body, as sent. It cannot read to the end of the stream, because
/// SeaweedFS does not always close the connection after a message.
async fn read_message(
    from: &mut BufReader<TcpStream>,
    has_body: bool,
) -> Result<(String, Vec<u8>)> {
    let mut head = String::new();
    let mut body = Vec::new();
    while !head.ends_with("\r\n\r\n") {
        ensure!(from.read_line(&mut head).await? > 0, "half a head");
    }
    for line in head.to_lowercase().lines() {
        match line.split_once(": ") {
            Some(("content-length", length)) if has_body => {
                body.resize(length.parse()?, 0);
                from.read_exact(&mut body).await?;
            }
            // Read until the final, empty chunk. Only XML bodies are chunked, and XML cannot
            // contain that chunk's bytes.
            Some(("transfer-encoding", "chunked")) if has_body => {
                while !(body.ends_with(b"\r\n0\r\n\r\n") || body == b"0\r\n\r\n") {
                    body.push(from.read_u8().await?);
                }
            }
            _ => {}
        }
    }
    Ok((head, body))
}
