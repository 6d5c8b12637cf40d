//! The page of one scope.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::{folder, token_hash};
use serde_json::json;

use super::acquire_many;
use super::viewer::{Viewer, between, section, unescaped};

/// Checks that the section `id` contains these parts, in this order.
fn tells(html: &str, id: &str, parts: &[&str]) -> Result<()> {
    let shown = section(html, id)?;
    let mut rest = shown.as_str();
    for part in parts {
        let found = rest.split_once(part);
        rest = found.with_context(|| format!("{part:?}: {shown}"))?.1;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_follower_tells_who_held_a_scope_and_why_it_ended_even_without_a_quorum() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let [leader, follower, other] = cluster.roles().await?;
    let client = cluster.client(leader)?.clone();
    let viewer = Viewer::new(&cluster, follower)?;
    let mut events = viewer.events("?scope=a").await?;
    let unknown = events.until("timeline", "No grant is known").await?;
    tells(&unknown, "verdict", &["not held a"])?;

    // The scope is free before and after this grant, so only the timeline changes.
    let brief = client.open("brief", "1h").await?;
    let epoch = number(&client.acquire("a", &brief, 1).await?.ok()?, "epoch")?;
    client.release("a", &brief, epoch).await?.ok()?;
    events.until("timeline", "brief released").await?;

    let dead = client.open("dead", "2s").await?;
    client.acquire("a", &dead, 1).await?.ok()?;
    let heir = client.open("heir", "1h").await?;
    let mut wait = json!({"scope": "a", "session_id": heir, "request_id": 1, "wait": "1m", "metadata": "run 7"});
    client.post("/v1/acquire", &wait).await?.ok()?;
    wait["session_id"] = client.open("next", "1h").await?.into();
    tokio::spawn(async move { client.post("/v1/acquire", &wait).await });
    events.until("queue", "1 waiting next").await?;
    let held = events.until("holder", "heir Lease left about 59m").await?;
    tells(&held, "holder", &["TTL 1h", "Metadata run 7"])?;
    let story = [
        "heir held",
        "dead TTL ran out",
        "brief released",
        "reaches back to 20",
    ];
    tells(&held, "timeline", &story)?;
    ensure!(!held.contains(&heir), "a session id is in {held}");
    let of_leader = Viewer::new(&cluster, leader)?.page("?scope=a").await?;
    tells(&of_leader, "holder", &["Lease left 59m"])?;

    let overview = viewer.page("").await?;
    tells(&overview, "handovers", &["TTL ran out dead → heir"])?;
    tells(&overview, "nodes", &[env!("CARGO_PKG_VERSION"); 3])?;
    tells(&overview, "clock", &["history Since 20", "of 1,024 MiB"])?;

    cluster.kill(leader)?;
    cluster.kill(other)?;
    events.until("verdict", "may be out of date").await?;
    events.until("holder", "Lease left unknown").await?;
    tells(&viewer.page("?scope=a").await?, "timeline", &story)?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn any_name_has_a_page_and_stays_text() -> Result<()> {
    const MARKUP: &str = r#""></title><img src=x>"#;
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    let (client, viewer) = (cluster.client(1)?, Viewer::new(&cluster, 1)?);
    let longest = "é".repeat(256);
    let names = [
        " a ",
        MARKUP,
        "%2F+ &page=?#",
        "..",
        &longest,
        "שלום\u{202e}",
    ];
    let holder = format!("{MARKUP:w<256}");
    let session = client.open(&holder, "1h").await?;
    let mut many = acquire_many(&session, 1, &names.map(str::to_owned));
    many["metadata"] = format!("{MARKUP}\r\n\nevent: denied").into();
    client.post("/v1/acquire-many", &many).await?.ok()?;

    let overview = viewer.page("").await?;
    let mut links = between(&overview, r#"class="name scope" href="ui"#, "\"");
    for name in names {
        let query = links.next().context("too few links")?;
        let streamed = viewer.events(query).await?.until("verdict", "held").await?;
        for html in [viewer.page(query).await?, streamed] {
            let title = between(&html, r#"title">"#, "<").next().map(unescaped);
            assert_eq!(title, Some(name.replace('\u{202e}', r"\u{202e}")));
            tells(&html, "holder", &[&holder, MARKUP, r"\r\n\nevent"])?;
            ensure!(!html.contains("<img src=x"), "{html}");
            assert_eq!(html.contains(r#"href="ui?scope=a""#), name == " a ");
        }
    }
    let too_long = viewer.get(&format!("/ui?scope={longest}a")).await?;
    ensure!(too_long.status() == 400 && too_long.text().await?.contains("513 bytes"));
    tells(
        &viewer.page("?scope=..&page=x").await?,
        "timeline",
        &["page", "Latest"],
    )?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn the_pages_of_a_timeline_have_each_grant_once() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let leader = cluster.leader().await?;
    let (client, viewer) = (cluster.client(leader)?, Viewer::new(&cluster, leader)?);
    let session = client.open(&"<".repeat(256), "1h").await?;
    let mut epochs = vec![client.acquire("a", &session, 1).await?.ok()?["epoch"].to_string()];
    let mut events = viewer.events("?scope=a").await?;
    events.until("timeline", &epochs[0]).await?;

    let mut reissue = json!({"scope": "a", "session_id": session, "reissue": true});
    reissue["metadata"] = "<".repeat(1_024).into();
    for request_id in 2..=45 {
        reissue["request_id"] = request_id.into();
        let grant = client.post("/v1/acquire", &reissue).await?.ok()?;
        epochs.insert(0, grant["epoch"].to_string());
    }
    let (mut next, mut pages) = (Some("?scope=a".to_owned()), Vec::new());
    while let Some(query) = next {
        let page = viewer.page(&query).await?;
        ensure!(page.len() < 100_000, "{} bytes", page.len());
        let shown = between(&page, r#"epoch <span class="name">"#, "<");
        pages.push(shown.map(str::to_owned).collect::<Vec<_>>());
        next = between(&page, r#"rel="next" href="ui"#, "#timeline")
            .next()
            .map(unescaped);
    }
    assert_eq!(pages, epochs.chunks(20).collect::<Vec<_>>());
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_lost_file_of_the_history_shows_as_a_gap() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?;
    cluster.set_environment(1, "EPOCHD_HISTORY_MAX_BYTES", "1MiB")?;
    cluster.start_all().await?;
    let (client, viewer) = (cluster.client(1)?, Viewer::new(&cluster, 1)?);
    let session = client.open("filler", "1h").await?;
    let files = || folder::files(&cluster.folder(1).join("history")).unwrap_or_default();
    let mut request_id = 1;
    while files().len() < 4 {
        // Use hashes as names, so that the history cannot compress them and grows quickly.
        let name = |n| {
            (0..8)
                .map(|part| token_hash(&format!("{n}.{part}")))
                .collect()
        };
        let scopes: Vec<_> = (request_id..request_id + 64).map(name).collect();
        let many = acquire_many(&session, request_id, &scopes);
        client.post("/v1/acquire-many", &many).await?.ok()?;
        request_id += 64;
    }
    let mut events = viewer.events("?scope=a").await?;
    ensure!(
        !events
            .until("timeline", "reaches back")
            .await?
            .contains("gap")
    );
    let mut files = files();
    files.sort();
    std::fs::remove_file(&files[1])?;
    // This search finds the damage, and the open page learns of it.
    viewer.page("?scope=b").await?;
    events.until("timeline", "has a gap from 20").await?;
    cluster.unharmed()
}
