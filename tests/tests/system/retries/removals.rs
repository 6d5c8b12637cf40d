//! `epochctl` tells the truth about a change whose first answer was lost.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use epoch_tests::cluster::{Cluster, text};
use epoch_tests::command_line::run_epochctl;
use epoch_tests::ports::Ports;
use epoch_tests::wait;
use h2::RecvStream;
use h2::client::SendRequest;
use h2::server::SendResponse;
use http::{Request, Response};
use tokio::net::{TcpListener, TcpStream};

/// The public key of RFC 8037's example.
const KEYS: &str = r#"{"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "one",
    "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"}]}"#;

/// A gRPC proxy that makes each call twice, and passes on the second answer.
struct Repeater {
    address: String,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    calls: AtomicUsize,
    refuses_lists: AtomicBool,
}

impl Repeater {
    async fn start(node: String) -> Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let address = listener.local_addr()?.to_string();
        let shared = Arc::<Shared>::default();
        let served = Arc::clone(&shared);
        tokio::spawn(async move {
            while let Ok((caller, _)) = listener.accept().await {
                tokio::spawn(serve(caller, node.clone(), Arc::clone(&served)));
            }
        });
        Ok(Self { address, shared })
    }
}

async fn serve(caller: TcpStream, node: String, shared: Arc<Shared>) -> Result<()> {
    let (node, connection) = h2::client::handshake(TcpStream::connect(node).await?).await?;
    tokio::spawn(connection);
    let mut caller = h2::server::handshake(caller).await?;
    while let Some((request, mut reply)) = caller.accept().await.transpose()? {
        shared.calls.fetch_add(1, Ordering::Relaxed);
        if shared.refuses_lists.load(Ordering::Relaxed) && request.uri().path().contains("/List") {
            let unimplemented = Response::builder()
                .header("content-type", "application/grpc")
                .header("grpc-status", "12");
            reply.send_response(unimplemented.body(())?, true)?;
        } else {
            tokio::spawn(repeat(node.clone(), request, reply));
        }
    }
    Ok(())
}

async fn repeat(
    node: SendRequest<Bytes>,
    request: Request<RecvStream>,
    mut reply: SendResponse<Bytes>,
) -> Result<()> {
    let (head, mut body) = request.into_parts();
    let message = read(&mut body).await?;
    let call = async || -> Result<Response<RecvStream>> {
        let request = Request::from_parts(head.clone(), ());
        let (answer, mut body) = node.clone().ready().await?.send_request(request, false)?;
        body.send_data(message.clone(), true)?;
        Ok(answer.await?)
    };
    read(call().await?.body_mut()).await?;
    let (mut head, mut body) = call().await?.into_parts();
    // The caller would follow this hint, and go round the proxy.
    head.headers.remove("epochd-leader");
    let is_whole = head.headers.contains_key("grpc-status");
    let mut rest = reply.send_response(Response::from_parts(head, ()), is_whole)?;
    if !is_whole {
        rest.send_data(read(&mut body).await?, false)?;
        rest.send_trailers(body.trailers().await?.context("no trailers")?)?;
    }
    Ok(())
}

/// A body that is shorter than HTTP/2's first window.
async fn read(body: &mut RecvStream) -> Result<Bytes> {
    let mut whole = Vec::new();
    while let Some(part) = body.data().await {
        whole.extend(part?);
    }
    Ok(whole.into())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeated_change_is_reported_as_done_and_a_wrong_name_is_not() -> Result<()> {
    let mut cluster = Cluster::init_single_as(&["--operator", "ops", "--format", "3"])?;
    let token = cluster.path().join("operator.token");
    cluster.call_as(fs::read_to_string(&token)?.trim());
    cluster.start_all().await?;
    let keys = cluster.path().join("keys.json");
    fs::write(&keys, KEYS)?;
    let (token, keys) = (token.display().to_string(), keys.display());

    let [node, ..] = cluster.addresses(1)?;
    let proxy = Repeater::start(node).await?;
    let run = async |line: &str| {
        let before = proxy.shared.calls.load(Ordering::Relaxed);
        let words = ["--token-file", &token].into_iter().chain(line.split(' '));
        let ran = run_epochctl(&proxy.address, &Vec::from_iter(words)).await;
        assert!(
            proxy.shared.calls.load(Ordering::Relaxed) > before,
            "{line}"
        );
        ran
    };
    let says = async |line: &str, expected: &str| -> Result<()> {
        let ran = run(line).await?;
        ran.exits(0, &[])?;
        assert!(ran.stdout.starts_with(expected), "{line}: {ran:?}");
        Ok(())
    };

    says("version raise", "raised to format 4").await?;
    says("version raise", "at format 4 already").await?;
    let put = format!(
        "identity put pods --issuer https://issuer.test --audience epochd --subject pod \
         --principal app --keys {keys}"
    );
    says(&put, "added").await?;
    says(&put, "replaced").await?;
    says("permission grant app --prefix a/ --verbs read", "granted").await?;
    says("permission token add app --label one --out -", "epochd_").await?;
    for (removal, done) in [
        ("permission token remove app one", "removed"),
        ("permission revoke app --prefix a/", "revoked"),
        ("identity remove pods", "removed"),
    ] {
        says(removal, done).await?;
        let again = run(removal).await?;
        again.exits(1, &["NOT_FOUND"])?;
        assert!(!again.stderr.contains("may have"), "{again:?}");
    }

    proxy.shared.refuses_lists.store(true, Ordering::Relaxed);
    run(&put).await?.exits(0, &["may have added it"])?;
    let doubt = ["NOT_FOUND", "this command may have removed it"];
    run("identity remove pods").await?.exits(1, &doubt)?;
    proxy.shared.refuses_lists.store(false, Ordering::Relaxed);
    says(&put, "added").await?;

    // Until it is started, the new node answers at none of its addresses.
    let ports = Ports::claim()?;
    let addresses = [ports.client(), ports.peer(), ports.admin()];
    let addresses = addresses.map(|port| format!("127.0.0.1:{port}")).join(",");
    says(&format!("member add {addresses}"), "node").await?;
    says("member remove 2", "node 2 is removed").await?;
    says("member remove 2", "node 2 was no member").await?;

    run("key rotate").await?.exits(0, &[])?;
    let new_key = async || {
        let listed = run("key list -o json").await?.json()?;
        let mut keys = listed["keys"].as_array().into_iter().flatten();
        let aging = keys.find(|key| key["state"] == "aging");
        Ok(text(aging.context("no new key")?, "kid")?.to_owned())
    };
    let kid = wait::until("the new key is in the bundle", new_key).await?;
    says(&format!("key retire {kid}"), "retired").await?;
    says(&format!("key retire {kid}"), "nothing to retire").await?;
    cluster.unharmed()
}
