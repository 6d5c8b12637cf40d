//! This file tests the page `/ui` and `epochctl status`, without a browser. `scripts/test
//! script::browser` tests the page in a browser.

mod claims;
mod origins;
mod permissions;
mod scope;
mod viewer;

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, array, number, text};
use epoch_tests::command_line::run_epochctl;
use epoch_tests::wait;
use serde_json::{Value, json};

use self::viewer::{Viewer, between, section};

/// Waits for a verdict on a node's page. `epochctl status` must give the same findings, on one
/// screen. Returns the page.
async fn both_say(
    cluster: &Cluster,
    node: u64,
    verdict: &str,
    findings: &[&str],
) -> Result<String> {
    let (viewer, endpoint) = (Viewer::new(cluster, node)?, cluster.client(node)?.url());
    let code = if verdict == "unavailable" { 6 } else { 0 };
    wait::until(verdict, async || {
        let json = run_epochctl(endpoint, &["status", "-o", "json"]).await?;
        json.exits(code, &[])?;
        let health = &json.json()?["health"];
        let found = array(health, "findings")?;
        let kinds: Vec<_> = found.iter().map(|finding| &finding["kind"]).collect();
        ensure!(
            health["verdict"] == verdict && kinds == findings,
            "{health}"
        );

        let page = viewer.page("").await?;
        let table = run_epochctl(endpoint, &["status"]).await?;
        let screen = format!("{}{}", table.stdout, table.stderr);
        let rows = screen.lines().map(|line| line.len().div_ceil(80).max(1));
        ensure!(rows.sum::<usize>() < 24, "{screen}");
        let printed = table
            .stdout
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ");
        for shown in [section(&page, "verdict")?, printed.replace('`', "")] {
            ensure!(shown.to_lowercase().starts_with(verdict), "{shown}");
            for finding in found {
                for part in [text(finding, "problem")?, text(finding, "action")?] {
                    ensure!(shown.contains(&part.replace('`', "")), "{part}: {shown}");
                }
            }
        }
        Ok(page)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_page_and_the_command_give_one_verdict_as_nodes_fail() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let [leader, follower, other] = cluster.roles().await?;
    let client = cluster.client(follower)?;
    let session = client.open("agent-a", "1h").await?;
    let grant = client.acquire("reports/note", &session, 1).await?.ok()?;
    let row = format!("reports/note agent-a {}", grant["epoch"]);
    cluster.agreed().await?;

    let page = both_say(&cluster, follower, "healthy", &[]).await?;
    ensure!(section(&page, "verdict")?.contains("tolerates 1 more node failure"));
    ensure!(section(&page, "scopes")?.contains(&row));
    ensure!(section(&page, "nodes")?.starts_with("Nodes Leader node"));
    let follower_first = format!("{},{}", client.url(), cluster.client(leader)?.url());
    wait::until("several endpoints give the leader's view", async || {
        let status = run_epochctl(&follower_first, &["status", "-o", "json"]).await?;
        ensure!(status.json()?["node"] == status.json()?["leader"]);
        Ok(())
    })
    .await?;
    cluster.kill(other)?;
    both_say(&cluster, follower, "degraded", &["node_unheard"]).await?;
    cluster.kill(leader)?;
    // For a moment, the follower still names its leader, although it has noticed the silence.
    let (viewer, silent) = (Viewer::new(&cluster, follower)?, format!("node {leader} ("));
    let has_noticed = async || {
        let shown = section(&viewer.page("").await?, "verdict")?;
        ensure!(shown.contains(&silent), "{shown}");
        Ok(shown)
    };
    let noticed = wait::until("the leader's silence is noticed", has_noticed).await?;
    ensure!(!noticed.contains("leads and grants"), "{noticed}");
    ensure!(noticed.contains("may be out of date"), "{noticed}");
    let alone = both_say(&cluster, follower, "unavailable", &["no_majority"]).await?;
    ensure!(section(&alone, "scopes")?.contains(&row));
    ensure!(section(&alone, "verdict")?.contains("may be out of date"));
    let mut events = Viewer::new(&cluster, follower)?.events("").await?;
    events.until("verdict", "unavailable").await?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_stream_follows_a_queue_and_its_handover_and_names_stay_text() -> Result<()> {
    const SCOPE: &str = r#"<script>alert("é")</script> & a+b"#;
    const HOLDER: &str = r#""><img src=x onerror='alert(1)'>"#;
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let (client, viewer) = (cluster.client(1)?.clone(), Viewer::new(&cluster, 1)?);
    let mut events = viewer.events("").await?;
    let first = client.open(HOLDER, "1h").await?;
    let second = client.open("agent-b", "1h").await?;
    let grant = client.acquire(SCOPE, &first, 1).await?.ok()?;
    let refused = client.acquire(SCOPE, &second, 1).await?;
    refused.is_problem(409, "SCOPE_HELD")?;
    let wait = json!({"scope": SCOPE, "session_id": second, "request_id": 2, "wait": "1m"});
    let waiter = client.clone();
    let waiting = tokio::spawn(async move { waiter.post("/v1/acquire", &wait).await });

    let queue = format!("{SCOPE} 1 waiting held by {HOLDER}; next agent-b");
    let queued = events.until("queues", &queue).await?;
    ensure!(section(&queued, "refusals")?.contains("SCOPE_HELD 1 in all"));
    assert_eq!(cluster.metric(1, "epochd_waits").await?, 1);
    let filtered = viewer.page("?prefix=%3Cscript%3Ealert(%22").await?;
    ensure!(section(&filtered, "scopes")?.contains(SCOPE));
    let epoch = number(&grant, "epoch")?;
    client.release(SCOPE, &first, epoch).await?.ok()?;
    waiting.await??.ok()?;
    let handover = format!("released {HOLDER} → agent-b");
    let handed_over = events.until("handovers", &handover).await?;
    let error = viewer.get("/ui?prefix=%3Cimg%20src=x%3E%00").await?;
    assert_eq!(error.status(), 400);
    let policy = error.headers()["content-security-policy"].to_str()?;
    ensure!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"));
    for html in [queued, filtered, handed_over, error.text().await?] {
        for unwanted in ["<script>", "<img src=x", "alert(\"", &first, &second] {
            ensure!(!html.contains(unwanted), "{unwanted} is in {html}");
        }
    }

    // An open page does not hold up a stop.
    ensure!(cluster.terminate(1).await?.success());
    ensure!(cluster.log_line(1, "connections were cut off")?.is_null());
    cluster.unharmed()
}

/// Returns every scope that the pages show, from `query` on.
async fn paged_scopes(viewer: &Viewer, query: &str) -> Result<Vec<String>> {
    let (mut query, mut scopes) = (query.to_owned(), Vec::new());
    loop {
        let page = viewer.page(&query).await?;
        let rows = between(&page, r#"<th scope="row"><a class="#, "<");
        scopes.extend(rows.filter_map(|link| Some(link.split_once('>')?.1.to_owned())));
        match between(&page, r#"rel="next" href="ui"#, "#scopes").next() {
            Some(next) => query = viewer::unescaped(next),
            None => return Ok(scopes),
        }
    }
}

fn acquire_many(session: &str, request_id: u64, scopes: &[String]) -> Value {
    json!({"scopes": scopes, "session_id": session, "request_id": request_id})
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn pages_stay_small_with_the_longest_names_and_streams_are_limited() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let (client, viewer) = (cluster.client(1)?, Viewer::new(&cluster, 1)?);
    let session = client.open(&"<".repeat(256), "1h").await?;
    let longest: Vec<_> = (0..64)
        .map(|n| format!("{}{n:02}", "<".repeat(510)))
        .collect();
    let many = acquire_many(&session, 1, &longest);
    client.post("/v1/acquire-many", &many).await?.ok()?;
    let bytes = viewer.page("").await?.len();
    ensure!(bytes < 150_000, "{bytes} bytes");
    assert_eq!(paged_scopes(&viewer, "").await?.len(), 64);

    let mut streams = Vec::new();
    for _ in 0..32 {
        streams.push(viewer.events("").await?);
    }
    let refused = cluster.admin(1)?.get("/ui/events", &[]).await?;
    refused.is_problem(429, "WATCH_LIMIT")?;
    viewer.page("").await?;
    streams.pop().context("no stream")?;
    wait::until("a closed stream makes room", async || {
        viewer.events("").await
    })
    .await?;
    cluster.unharmed()
}
