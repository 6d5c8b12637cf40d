//! Who may see what on the page.

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::{folder, token_hash};
use serde_json::json;

use super::viewer::{Viewer, between, section};
use super::{acquire_many, paged_scopes};

fn token(principal: &str) -> String {
    format!("epochd_{principal}_secret")
}

/// One node. `ops` may do everything, `team` reads `a/` and `c/`, and `idle` has only a token.
pub(super) async fn tenants() -> Result<Cluster> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    for principal in ["ops", "team", "idle"] {
        let hash = token_hash(&token(principal));
        let add = json!({"principal": principal, "label": "test", "hash": hash});
        let added = cluster.client(1)?.post("/v1/tokens/add", &add).await?;
        added.ok()?;
    }
    cluster.call_as(&token("ops"));
    for (principal, prefix, verbs) in [
        ("ops", "", &["operate", "read", "acquire"][..]),
        ("team", "a/", &["read"]),
        ("team", "a/1", &["read"]),
        ("team", "b/", &["acquire"]),
        ("team", "c/", &["read"]),
    ] {
        let grant = json!({"principal": principal, "prefix": prefix, "verbs": verbs});
        let granted = cluster.client(1)?.post("/v1/permissions/grant", &grant);
        granted.await?.ok()?;
    }
    Ok(cluster)
}

pub(super) async fn signed_in(cluster: &Cluster, principal: &str) -> Result<Viewer> {
    let mut viewer = Viewer::new(cluster, 1)?;
    // The token has the whitespace that it would have if it were pasted from a file.
    let form = format!("token=+{}%0D%0A", token(principal));
    let reply = viewer.submit("/ui/sign-in?prefix=a%2F", form).await?;
    ensure!(reply.status() == 303, "{reply:?}");
    assert_eq!(reply.headers()["location"], "../ui?prefix=a%2F");
    Ok(viewer)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_browser_signs_in_with_a_token_and_its_cookie_opens_only_the_page() -> Result<()> {
    let mut cluster = tenants().await?;
    let mut stranger = Viewer::new(&cluster, 1)?;
    assert_eq!(stranger.get("/ui/events").await?.status(), 401);
    let form = stranger.get("/ui").await?;
    assert_eq!(form.status(), 401);
    ensure!(form.text().await?.contains(r#"name="token""#));
    for (given, status, why) in [
        (token("nobody"), 401, "unknown"),
        (token("idle"), 403, "no permission"),
        ("eyJhIjoxfQ.e30._secret".to_owned(), 401, "token"),
        ("+%0D%0A".to_owned(), 401, "is empty"),
        ("_secret".repeat(100), 401, "longer than 512"),
        ("_secret".repeat(10_000), 413, "is over"),
        ("_secret%FF".to_owned(), 400, "URL-encoded"),
    ] {
        let reply = stranger.submit("/ui/sign-in", format!("token={given}"));
        let reply = reply.await?;
        assert_eq!((reply.status().as_u16(), &*stranger.cookie), (status, ""));
        let html = reply.text().await?;
        let alert = between(&html, r#"role="alert">"#, "<").next();
        ensure!(alert.is_some_and(|alert| alert.contains(why)), "{html}");
        ensure!(html.contains(r#"name="token""#) && !html.contains("_secret"));
    }

    let operator = signed_in(&cluster, "ops").await?;
    let refusals = section(&operator.page("").await?, "refusals")?;
    ensure!(refusals.contains("idle: /ui"), "{refusals}");
    assert_eq!(operator.get("/metrics").await?.status(), 401);
    for secret in [token("ops"), token_hash(&token("ops"))] {
        ensure!(!operator.cookie.contains(&secret));
    }
    // Programs send the token itself.
    cluster.admin(1)?.get("/ui", &[]).await?.ok_text()?;
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn signing_out_or_in_again_ends_the_cookie_and_its_streams_and_no_others() -> Result<()> {
    let mut cluster = tenants().await?;
    let other_browser = signed_in(&cluster, "ops").await?;
    let as_team = format!("token={}", token("team"));
    for (path, form) in [("/ui/sign-out", String::new()), ("/ui/sign-in", as_team)] {
        let old = signed_in(&cluster, "ops").await?;
        let streams = [old.events("").await?, old.events("?scope=a").await?];
        old.clone().submit(path, form).await?;
        for url in ["/ui", "/ui/events"] {
            assert_eq!(old.get(url).await?.status(), 401, "{path}");
        }
        for mut events in streams {
            let mut last = String::new();
            while let Some((name, _)) = events.next().await? {
                last = name;
            }
            assert_eq!(last, "denied");
        }
    }
    other_browser.page("").await?;
    cluster.terminate(1).await?;
    cluster.start_all().await?;
    let after_restart = other_browser.get("/ui").await?;
    assert_eq!(after_restart.status(), 401);
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_tenant_sees_only_what_it_may_read_and_only_while_it_may() -> Result<()> {
    let mut cluster = tenants().await?;
    let client = cluster.client(1)?.clone();
    let named = |prefix: &str, count| {
        (0..count)
            .map(|n| format!("{prefix}{n:02}"))
            .collect::<Vec<_>>()
    };
    let (a, c) = (named("a/", 30), named("c/", 20));
    let (own, other) = (client.open("ops/1", "1h"), client.open("ops/hidden", "1h"));
    let (own, other) = (own.await?, other.await?);
    let readable = [a.clone(), c.clone()].concat();
    for many in [
        acquire_many(&own, 1, &readable),
        acquire_many(&other, 1, &named("b/hidden", 5)),
    ] {
        client.post("/v1/acquire-many", &many).await?.ok()?;
    }
    let wait = json!({"scope": "b/hidden00", "session_id": own, "request_id": 99, "wait": "1m"});
    let waiter = client.clone();
    tokio::spawn(async move { waiter.post("/v1/acquire", &wait).await });
    let anonymous = client.with_token(None);
    anonymous.get("/v1/scope", &[("scope", "b/hidden")]).await?;
    let mut of_operator = signed_in(&cluster, "ops").await?.events("").await?;
    let all = of_operator.until("queues", "b/hidden00").await?;
    for id in ["handovers", "refusals"] {
        ensure!(section(&all, id)?.contains("b/hidden"), "{id}: {all}");
    }

    let team = signed_in(&cluster, "team").await?;
    assert_eq!(paged_scopes(&team, "").await?, readable);
    assert_eq!(paged_scopes(&team, "?prefix=a").await?, a);
    assert_eq!(paged_scopes(&team, "?prefix=a/2").await?, a[20..]);
    assert_eq!(paged_scopes(&team, "?after=b/").await?, c);
    for query in ["", "?prefix=b/", "?after=a/29"] {
        let streamed = team.events(query).await?.until("verdict", "").await?;
        for html in [team.page(query).await?, streamed] {
            let leaks = ["b/hidden", "ops/hidden", "Sessions"].map(|it| html.contains(it));
            ensure!(leaks == [false; 3], "{query}: {html}");
        }
    }

    let mut events = team.events("?prefix=c/").await?;
    events.until("scopes", "c/00").await?;
    let revoke = json!({"principal": "team", "prefix": "c/"});
    client.post("/v1/permissions/revoke", &revoke).await?.ok()?;
    let narrowed = events.until("scopes", "You may not read").await?;
    ensure!(!narrowed.contains("c/1"), "{narrowed}");
    let remove = json!({"principal": "team", "label": "test"});
    client.post("/v1/tokens/remove", &remove).await?.ok()?;
    let mut last = String::new();
    while let Some((name, _)) = events.next().await? {
        last = name;
    }
    assert_eq!(last, "denied");
    assert_eq!(team.get("/ui").await?.status(), 401);
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_tenant_cannot_tell_whether_anothers_scope_is_held_was_held_or_never_was() -> Result<()> {
    let mut cluster = tenants().await?;
    let (client, team) = (cluster.client(1)?, signed_in(&cluster, "team").await?);
    let replies = async || {
        let mut replies = Vec::new();
        for path in [
            "/ui?scope=b/1",
            "/ui/events?scope=b/1",
            "/ui?scope=b/1&prefix=a/&page=x",
        ] {
            let reply = team.get(path).await?;
            assert_eq!(reply.status(), 403, "{path}");
            replies.push(reply.text().await?);
        }
        anyhow::Ok(replies)
    };
    let never_held = replies().await?;
    let session = client.open("ops/hidden", "1h").await?;
    let epoch = number(&client.acquire("b/1", &session, 1).await?.ok()?, "epoch")?;
    assert_eq!(replies().await?, never_held);
    client.release("b/1", &session, epoch).await?.ok()?;
    assert_eq!(replies().await?, never_held);

    // An open stream has cached its timeline, but must stop showing it when the permission is
    // revoked.
    let mut events = team.events("?scope=c/1").await?;
    events.until("timeline", "No grant is known").await?;
    let revoke = json!({"principal": "team", "prefix": "c/"});
    client.post("/v1/permissions/revoke", &revoke).await?.ok()?;
    client.acquire("c/1", &session, 2).await?.ok()?;
    let mut last = String::new();
    while let Some((name, html)) = events.next().await? {
        ensure!(!html.contains("hidden"), "{html}");
        last = name;
    }
    assert_eq!(last, "denied");
    cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn every_viewer_learns_of_a_rollback_but_only_an_operator_of_its_scope() -> Result<()> {
    let mut cluster = tenants().await?;
    let client = cluster.client(1)?.clone();
    let session = client.open("ops/1", "1h").await?;
    client.acquire("b/hidden", &session, 1).await?.ok()?;
    let (disk, copy) = (cluster.folder(1), cluster.path().join("copy"));
    cluster.terminate(1).await?;
    folder::copy(&disk, &copy)?;
    cluster.start_all().await?;
    let mut acquire =
        json!({"scope": "b/hidden", "session_id": session, "request_id": 2, "reissue": true});
    let lost = client.post("/v1/acquire", &acquire).await?.ok()?;
    cluster.terminate(1).await?;
    folder::roll_back(&copy, &disk)?;
    cluster.start_all().await?;
    acquire["seen"] = lost["certificate"].clone();
    client.post("/v1/acquire", &acquire).await?.ok()?;

    for (principal, sees_scope) in [("ops", true), ("team", false)] {
        let page = signed_in(&cluster, principal).await?.page("").await?;
        let status = client.with_token(Some(&token(principal))).cluster().await?;
        for shown in [section(&page, "verdict")?, status.to_string()] {
            ensure!(shown.contains("disks were rolled back"), "{shown}");
            assert_eq!(shown.contains("b/hidden"), sees_scope, "{shown}");
        }
        let page = signed_in(&cluster, principal)
            .await?
            .page("?scope=a/1")
            .await?;
        ensure!(
            section(&page, "timeline")?.contains("erased history"),
            "{page}"
        );
    }
    cluster.unharmed()
}
