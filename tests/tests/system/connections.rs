//! This file tests that idle and unread connections lock nobody out, and the node closes them.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::Cluster;
use epoch_tests::grants::JsonGrant;
use epoch_tests::json_client::JsonClient;
use epoch_tests::keepalive_stream::RawKeepalives;
use epoch_tests::{caller, eventually, token_hash, wait};
use rustix::process::{Resource, getrlimit, setrlimit};
use serde_json::json;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpStream;
use tonic::codegen::http::Request;

/// The most unproven connections that a listener keeps. A connection is unproven until one of its
/// calls is admitted.
const UNPROVEN_MAX: u64 = 1_024;
const FLOOD: u64 = 1_500;
const TOKEN: &str = "epochd_ops_secret";

/// Each part of this test waits for a time limit of the node, of up to 30 s, so all parts run at
/// once.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_node_closes_idle_and_unread_connections_and_keeps_serving() -> Result<()> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    let (tls, plain) = (Cluster::init_with_certificates()?, Cluster::init()?);
    let (mut tls, mut plain) = tokio::try_join!(tls.started(), plain.started())?;
    let ca = std::fs::read(tls.client_ca())?;
    let [leader, follower, flooded] = plain.roles().await?;
    let add = json!({"principal": "holder", "label": "test", "hash": token_hash(TOKEN)});
    let grant =
        json!({"principal": "holder", "prefix": "", "verbs": ["operate", "acquire", "read"]});
    for (path, body) in [("/v1/tokens/add", add), ("/v1/permissions/grant", grant)] {
        plain.client(leader)?.post(path, &body).await?.ok()?;
    }
    plain.call_as(TOKEN);
    plain.agreed().await?;

    let with_token = |address: &str| Ok(JsonClient::new(address)?.with_token(Some(TOKEN)));
    let floods = async {
        silent_flood(&plain, flooded, with_token).await?;
        silent_flood(&tls, 1, |address| JsonClient::over_tls(address, &ca, None)).await
    };
    tokio::try_join!(
        floods,
        unread_long_answers(&plain, leader),
        only_proven_connections_stay(&plain, leader, follower),
    )?;
    tls.unharmed()?;
    plain.unharmed()
}

/// Opens more silent connections than a listener keeps. New clients must be served, and the flood
/// must be closed.
async fn silent_flood(
    cluster: &Cluster,
    id: u64,
    new_client: impl Fn(&str) -> Result<JsonClient>,
) -> Result<()> {
    let mut flood = Vec::new();
    for _ in 0..FLOOD {
        flood.push(connect(cluster, id).await?);
    }
    let metric = async |name, label| {
        let labels = [r#"listener="client""#, label];
        cluster.labelled_metric(id, name, &labels).await
    };
    // Count the displaced connections: those that the node closed to make room, before their idle
    // time-out.
    let displaced = || metric("epochd_connections_closed_total", r#"cause="displaced""#);
    eventually!({
        // Keep adding connections until enough are displaced. A full accept queue delays a connect
        // by a second, so the first connections may have timed out instead.
        for _ in 0..50 {
            flood.push(connect(cluster, id).await?);
        }
        displaced().await? >= FLOOD - UNPROVEN_MAX
    });
    ensure!(metric("epochd_connections_unproven", "").await? <= UNPROVEN_MAX);
    for number in 0..20 {
        let client = new_client(&cluster.addresses(id)?[0])?;
        JsonGrant::acquire(&client, &format!("flood/{number}")).await?;
    }
    for stream in flood {
        closed(stream).await?;
    }
    Ok(())
}

/// A client that requests long answers and never reads them gets four answers, and is then
/// disconnected.
async fn unread_long_answers(cluster: &Cluster, id: u64) -> Result<()> {
    let client = cluster.client(id)?;
    let session = client.open("holder", "10m").await?;
    let scopes: Vec<_> = (0..64).map(|number| format!("{number:0500}")).collect();
    let many = json!({"scopes": scopes, "session_id": session, "request_id": 1});
    client.post("/v1/acquire-many", &many).await?.ok()?;

    let mut http2 = h2::client::Builder::new();
    // The node can send one byte of each answer's body.
    http2.initial_window_size(1);
    let stream = connect(cluster, id).await?;
    let (mut sender, connection) = http2.handshake::<_, bytes::Bytes>(stream).await?;
    let connection = tokio::spawn(connection);
    let mut answers = Vec::new();
    for _ in 0..8 {
        let request = Request::get(format!("{}/v1/scopes", client.url()));
        let request = request.header("authorization", format!("Bearer {TOKEN}"));
        sender = sender.ready().await?;
        answers.push(sender.send_request(request.body(())?, true)?.0);
    }
    // This side keeps all its handles, so only the node can end the connection.
    let _any_end = wait::bounded("the connection is closed", connection).await??;
    let answers = futures::future::join_all(answers).await;
    assert_eq!(answers.iter().flatten().count(), 4, "{answers:?}");
    client.get("/v1/scopes", &[]).await?.ok().map(drop)
}

/// A connection with an admitted call may stay idle. Any other connection stays open only while it
/// completes calls.
async fn only_proven_connections_stay(cluster: &Cluster, leader: u64, follower: u64) -> Result<()> {
    let client = cluster.client(leader)?;
    let session = client.open("holder", "1h").await?;
    let mut keepalives = RawKeepalives::open(caller::channel(client.url())?, Some(TOKEN)).await?;
    let http1 = async |id| connect(cluster, id).await.map(BufReader::new);
    let mut proven = [http1(leader).await?, http1(follower).await?];
    let mut use_proven = async || {
        for stream in &mut proven {
            assert_eq!(
                get(stream, "/v1/scope?scope=a", Some(TOKEN)).await?,
                Some(200)
            );
        }
        keepalives.renew(&session, false).await
    };
    use_proven().await?;

    let (silent, http2) = (http1(leader).await?, connect(cluster, leader).await?);
    let (mut denied, mut public) = (http1(leader).await?, http1(leader).await?);
    eventually!({
        assert_eq!(
            get(&mut public, "/.well-known/jwks.json", None).await?,
            Some(200)
        );
        let status = get(&mut denied, "/v1/cluster", None).await?;
        assert!(matches!(status, None | Some(401)), "{status:?}");
        status.is_none()
    });
    closed(silent).await?;
    // A well-behaved HTTP/2 client answers pings, and is closed too if it makes no call.
    if let Ok((_sender, connection)) = h2::client::handshake(http2).await {
        let _any_end = wait::bounded("the connection is closed", connection).await?;
    }
    closed(public).await?;
    // The proven connections have now been idle for longer than any of the closed connections.
    use_proven().await
}

async fn connect(cluster: &Cluster, id: u64) -> Result<TcpStream> {
    Ok(TcpStream::connect(&cluster.addresses(id)?[0]).await?)
}

/// Waits until the node has closed or reset a connection.
async fn closed(mut stream: impl AsyncRead + Unpin) -> Result<()> {
    let mut rest = Vec::new();
    let end = wait::bounded("the connection is closed", stream.read_to_end(&mut rest));
    end.await.map(drop)
}

/// An HTTP/1.1 GET on this very connection. Returns the status, or none if the node has closed it.
async fn get(
    stream: &mut BufReader<TcpStream>,
    path: &str,
    token: Option<&str>,
) -> Result<Option<u16>> {
    let bearer = token.map_or(String::new(), |it| {
        format!("authorization: Bearer {it}\r\n")
    });
    let request = format!("GET {path} HTTP/1.1\r\nhost: node\r\n{bearer}\r\n");
    let sent = stream.write_all(request.as_bytes()).await;
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        if sent.is_err() || stream.read_line(&mut head).await.unwrap_or(0) == 0 {
            return Ok(None);
        }
    }
    let length = head
        .lines()
        .find_map(|it| it.strip_prefix("content-length: "));
    let mut body = vec![0; length.context("no length")?.parse()?];
    stream.read_exact(&mut body).await?;
    Ok(Some(head.split(' ').nth(1).context("no status")?.parse()?))
}
