//! The Rust client, through a real gateway.

#[path = "../../../../crates/epochd/docs/examples/gateway_client.rs"]
mod example;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use axum::Router;
use axum::response::Redirect;
use axum::routing::{any, post};
use epoch_client::{Error, GatewayLayer, GatewayService, Grant, HolderKey, OpenOptions, Reason};
use epoch_client::{Step, StepNumber};
use epoch_tests::binaries::binary;
use epoch_tests::cluster::Cluster;
use epoch_tests::demo::mail_tool::{self, TOOL};
use epoch_tests::{eventually, wait};
use epochctl_drill::launcher::gateway::LocalGateway;
use http::{HeaderMap, Request, Response};
use reqwest::Body;
use tokio::net::TcpListener;
use tokio::sync::{Mutex, Notify};
use tower::util::BoxCloneService;
use tower::{Layer as _, ServiceExt as _, service_fn};

const SCOPE: &str = "jobs/mail";

type Http = GatewayService<BoxCloneService<Request<String>, Response<Body>, reqwest::Error>>;

struct Fixture {
    gateway: LocalGateway,
    cluster: Cluster,
    key: Arc<HolderKey>,
}

impl Fixture {
    async fn start(flags: &[&str], upstream: Router) -> Result<Self> {
        let cluster = Cluster::init_nodes(1, &[])?.started().await?;
        let program = binary("epoch-gateway")?;
        let mut command = LocalGateway::command(&program, &cluster.endpoints(), &cluster.pin()?);
        command.arg("--scope-prefix=jobs/").args(flags);
        Ok(Self {
            gateway: LocalGateway::start(command, upstream).await?,
            cluster,
            key: Arc::new(HolderKey::from_seed(&rand::random())?),
        })
    }

    async fn grant(&self) -> Result<Grant> {
        let options = OpenOptions::new(Duration::from_secs(3_600));
        let options = options.with_holder_key(self.key.thumbprint());
        let client = self.cluster.library_client()?;
        let session = client
            .open_session_with(&"worker".parse()?, options)
            .await?;
        Ok(session.acquire(&SCOPE.parse()?).await?)
    }

    async fn successor(&self) -> Result<Grant> {
        self.cluster.epochctl_ok(&["revoke", SCOPE]).await?;
        self.grant().await
    }

    fn layer(&self, grant: &Grant) -> Result<GatewayLayer, Error> {
        GatewayLayer::new(&self.gateway.url(""), grant)
    }

    fn mail(&self, text: &str) -> Result<Request<String>> {
        Ok(Request::post(self.gateway.url("/mail?to=x")).body(text.to_owned())?)
    }
}

/// The layer over a client that follows redirects, as reqwest does by default.
fn http(layer: &GatewayLayer) -> Result<Http> {
    let client = reqwest::Client::builder().no_proxy().build()?;
    let inner = service_fn(move |request: Request<String>| {
        let sent = request.try_into().map(|request| client.execute(request));
        async { sent?.await.map(Response::from) }
    });
    Ok(layer.layer(inner.boxed_clone()))
}

#[derive(Default)]
struct Mails {
    sent: Mutex<Vec<String>>,
    /// The API answers the mail `slow` only after this is notified.
    finish: Notify,
}

fn mail_api() -> (Router, Arc<Mails>) {
    let mails = Arc::<Mails>::default();
    let own = Arc::clone(&mails);
    let send = async move |text: String| {
        own.sent.lock().await.push(text.clone());
        if text == "slow" {
            own.finish.notified().await;
        }
    };
    (Router::new().route("/mail", post(send)), mails)
}

fn reason<T>(result: Result<T, Error>) -> Option<Reason> {
    result.err()?.reason()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_manuals_worker_mails_once_and_stops_when_it_is_replaced() -> Result<()> {
    let (api, mails) = mail_api();
    let mut fixture = Fixture::start(&[], api).await?;
    let (url, old) = (fixture.gateway.url(""), fixture.grant().await?);
    example::send_mail(&url, &old, "job-1", "hello").await?;
    let new = fixture.successor().await?;
    example::send_mail(&url, &new, "job-1", "hello").await?;
    let other = example::send_mail(&url, &new, "job-1", "another text").await;
    let other: Error = other.err().context("it was sent")?.downcast()?;
    assert_eq!(other.reason(), Some(Reason::IntentReused));
    example::send_mail(&url, &new, "job-2", "hello").await?;

    let late = http(&fixture.layer(&old)?)?.oneshot(fixture.mail("late")?);
    assert_eq!(reason(late.await), Some(Reason::EpochSuperseded));
    ensure!(old.is_lost() && !new.is_lost());
    assert_eq!(*mails.sent.lock().await, ["hello", "hello"]);
    fixture.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_barrier_waits_for_the_earlier_holders_call() -> Result<()> {
    let (api, mails) = mail_api();
    let mut fixture = Fixture::start(&["--wait=0s"], api).await?;
    let old = http(&fixture.layer(&fixture.grant().await?)?)?;
    let slow = tokio::spawn(old.oneshot(fixture.mail("slow")?));
    eventually!(!mails.sent.lock().await.is_empty());

    let mounted = fixture.gateway.url("/pay/");
    let mut new = http(&GatewayLayer::new(&mounted, &fixture.successor().await?)?)?;
    let barrier = tokio::spawn(async move { new.barrier(wait::BOUND).await });
    let metrics = fixture.gateway.url("/.epoch/metrics");
    let is_refusal = |line: &str| line.contains("CALL_IN_FLIGHT") && !line.ends_with(" 0");
    eventually!(
        reqwest::get(&metrics)
            .await?
            .text()
            .await?
            .lines()
            .any(is_refusal)
    );
    ensure!(!barrier.is_finished());
    mails.finish.notify_one();
    let receipt = barrier.await??;
    assert_eq!(receipt.scope.as_str(), SCOPE);
    assert_eq!(receipt.resource + "/", mounted);
    ensure!(slow.await??.status().is_success());
    fixture.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_redirect_takes_the_certificate_to_no_other_origin() -> Result<()> {
    let seen = Arc::<Mutex<Vec<HeaderMap>>>::default();
    let own = Arc::clone(&seen);
    let record = any(async move |headers: HeaderMap| own.lock().await.push(headers));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let other = format!("http://{}/", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, Router::new().route("/", record)).into_future());
    let api = Router::new()
        .route("/303", any(Redirect::to(&other)))
        .route("/307", any(Redirect::temporary(&other)));
    let mut fixture = Fixture::start(&[], api).await?;
    let http = http(&fixture.layer(&fixture.grant().await?)?)?;

    // The last request is a replay.
    for (method, status) in [("GET", 307), ("POST", 307), ("POST", 303), ("POST", 303)] {
        let request = Request::builder()
            .method(method)
            .header("idempotency-key", status);
        let request = request.uri(fixture.gateway.url(&format!("/{status}")));
        let answer = http.clone().oneshot(request.body(String::new())?).await?;
        ensure!(
            seen.lock().await.is_empty(),
            "it was followed below the layer"
        );
        assert_eq!(answer.status(), status);

        // Follow the redirect, as a service above the layer would.
        let next = Request::get(answer.headers()["location"].to_str()?);
        http.clone().oneshot(next.body(String::new())?).await?;
        let headers = seen.lock().await.pop().context("it did not arrive")?;
        ensure!(headers.keys().all(|it| !it.as_str().starts_with("epoch")));
    }
    fixture.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn each_request_has_a_fresh_proof_for_the_current_certificate() -> Result<()> {
    let (api, mails) = mail_api();
    let mut fixture = Fixture::start(&["--proof"], api).await?;
    let grant = fixture.grant().await?;
    let layer = fixture.layer(&grant)?;
    let unproven = http(&layer)?.oneshot(fixture.mail("unproven")?);
    assert_eq!(reason(unproven.await), Some(Reason::CertificateInvalid));

    let mut http = http(&layer.with_holder_key(Arc::clone(&fixture.key)))?;
    ensure!(!format!("{http:?}").contains(&*grant.certificate()));
    ensure!(http.barrier(wait::BOUND).await?.raised);
    for text in ["one", "two"] {
        http.clone().oneshot(fixture.mail(text)?).await?;
        grant.certify().await?;
    }
    assert_eq!(*mails.sent.lock().await, ["one", "two"]);
    fixture.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_tool_call_carries_certificate_and_proof_and_a_late_one_is_an_error() -> Result<()> {
    let (server, senders) = mail_tool::server();
    let mut fixture = Fixture::start(&["--mcp", "--proof"], server).await?;
    let (url, key) = (fixture.gateway.url("/mcp"), Some(&*fixture.key));
    let old = fixture.grant().await?;
    let late = old.tool_meta(TOOL, key)?;
    let new = fixture.successor().await?;
    let invalid = Some(Reason::CertificateInvalid);
    for (grant, from, meta, expected) in [
        (&new, "unproven", new.tool_meta(TOOL, None)?, invalid),
        (&new, "misproven", new.tool_meta("other", key)?, invalid),
        (&new, "new", new.tool_meta(TOOL, key)?, None),
        (&old, "old", late, Some(Reason::EpochSuperseded)),
    ] {
        let result = mail_tool::call(&url, from, meta).await?;
        assert_eq!(
            reason(grant.check_tool_result(&result)),
            expected,
            "{result}"
        );
    }
    assert_eq!(*senders.lock().await, ["new"]);
    fixture.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn an_unnamed_write_that_got_no_answer_is_not_sent_again() -> Result<()> {
    let (api, mails) = mail_api();
    let mut fixture = Fixture::start(&[], api).await?;
    let http = http(&fixture.layer(&fixture.grant().await?)?)?;
    for _ in 0..2 {
        http.clone().oneshot(fixture.mail("answered")?).await?;
    }
    let slow = tokio::spawn(http.clone().oneshot(fixture.mail("slow")?));
    eventually!(mails.sent.lock().await.len() == 3);
    slow.abort();
    ensure!(slow.await.is_err());
    mails.finish.notify_one();
    let again = http.oneshot(fixture.mail("slow")?);
    assert_eq!(reason(again.await), Some(Reason::CallInDoubt));
    assert_eq!(*mails.sent.lock().await, ["answered", "answered", "slow"]);
    fixture.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn under_a_task_an_unnamed_write_is_refused() -> Result<()> {
    let (api, mails) = mail_api();
    let mut fixture = Fixture::start(&[], api).await?;
    let attempt = epoch_client::TaskAttempt {
        task: "job".parse()?,
        number: 1.try_into()?,
    };
    let options = OpenOptions::new(Duration::from_secs(3_600));
    let client = fixture.cluster.library_client()?;
    let session = client
        .open_attempt(&"worker".parse()?, options, attempt)
        .await?;
    let grant = session.acquire(&SCOPE.parse()?).await?;
    let unnamed = http(&fixture.layer(&grant)?)?.oneshot(fixture.mail("unnamed")?);
    assert_eq!(reason(unnamed.await), Some(Reason::IntentRequired));
    ensure!(grant.tool_meta(TOOL, None)?.contains_key("epochd/task"));
    example::send_mail(&fixture.gateway.url(""), &grant, "job-1", "named").await?;
    assert_eq!(*mails.sent.lock().await, ["named"]);
    fixture.cluster.unharmed()
}

/// Runs two attempts of one step.
async fn in_two_attempts(
    fixture: &Fixture,
    work: impl AsyncFn(&Grant) -> Result<()>,
) -> Result<()> {
    let client = fixture.cluster.library_client()?;
    let options = OpenOptions::new(Duration::from_secs(3_600));
    let session = client
        .open_session_with(&"worker".parse()?, options)
        .await?;
    let handle = session.acquire(&SCOPE.parse()?).await?.detach().await?;
    for _attempt in 0..2 {
        let grant = client
            .resume_step(&handle, Step::new(StepNumber::FIRST))
            .await?;
        work(&grant).await?;
    }
    Ok(())
}

/// Runs two attempts of one step, each of which repeats its unnamed write.
async fn write_in_two_attempts(
    fixture: &Fixture,
    write: impl AsyncFn(&Grant) -> Result<Option<Reason>>,
) -> Result<()> {
    in_two_attempts(fixture, async |grant| {
        assert_eq!(write(grant).await?, None);
        assert_eq!(write(grant).await?, Some(Reason::IntentReused));
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_request_that_has_failed_keeps_the_name_of_its_step() -> Result<()> {
    let (api, mails) = mail_api();
    let mut fixture = Fixture::start(&[], api).await?;
    in_two_attempts(&fixture, async |grant| {
        let http = http(&fixture.layer(grant)?)?;
        for _try in 0..2 {
            let missing = Request::post(fixture.gateway.url("/missing")).body(String::new())?;
            assert_eq!(http.clone().oneshot(missing).await?.status(), 404);
        }
        let second = http.oneshot(fixture.mail("second")?).await;
        assert_eq!(reason(second), Some(Reason::IntentRequired));
        Ok(())
    })
    .await?;
    assert!(mails.sent.lock().await.is_empty());
    fixture.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_step_sends_its_unnamed_request_once() -> Result<()> {
    let (api, mails) = mail_api();
    let mut fixture = Fixture::start(&[], api).await?;
    write_in_two_attempts(&fixture, async |grant| {
        let sent = http(&fixture.layer(grant)?)?.oneshot(fixture.mail("once")?);
        Ok(reason(sent.await))
    })
    .await?;
    assert_eq!(*mails.sent.lock().await, ["once"]);
    fixture.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_step_makes_its_unnamed_tool_call_once() -> Result<()> {
    let (server, senders) = mail_tool::server();
    let mut fixture = Fixture::start(&["--mcp"], server).await?;
    let url = fixture.gateway.url("/mcp");
    write_in_two_attempts(&fixture, async |grant| {
        let result = mail_tool::call(&url, "once", grant.tool_meta(TOOL, None)?).await?;
        Ok(reason(grant.check_tool_result(&result)))
    })
    .await?;
    assert_eq!(*senders.lock().await, ["once"]);
    fixture.cluster.unharmed()
}
