//! Every reader of a paged list gets the whole list, or fails.

mod proxy;
mod site;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_client::{Client, Pages};
use epoch_proto::v1;
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::{ProcessOutput, run};
use epoch_tests::{eventually, grants, scale, wait};
use prost::Message as _;
use prost_types::FileDescriptorSet;
use serde_json::{Value, json};
use tokio::process::Command;

use self::proxy::{Fault, PagingProxy};
use self::site::{LAST, LONG, ListSite};
use crate::python::Python;
use crate::typescript;

const OBJECT_PRUNE: &str = "object prune STORE --prefix job/ --after 1s --yes";
const GIT_PRUNE: &str = "git prune --prefix job/ --after 1s --yes";
const RESEED: &str = "guard reseed --database DATABASE --prefix job/";
const DRILL: &str = "drill run --cluster --accept-disruption --pin PIN --out FOLDER/drill \
    queue-storm --holder ops";

/// The readers of lists that have several rows, each with a part of its right output. A reader that
/// changes something has a SIDE in its line, so that each of its two runs has its own rows.
const READERS: &[(&str, &str)] = &[
    ("list job/", LAST),
    ("list --holder ops/a", LAST),
    ("list --delayed", "job/0/2"),
    ("list job/ --limit 2", "was cut at --limit"),
    ("session list", "ops/b"),
    ("session get SESSION", "job/3"),
    ("record list job/", "job/4"),
    ("record clear --prefix SIDE/ --yes", r#""deleted":2"#),
    ("permission list", "team"),
    ("audit", "team"),
    ("audit --denials", "team"),
    ("history --prefix job/", "released"),
    ("history --prefix job/ --limit 2", r#""truncated":true"#),
    (OBJECT_PRUNE, r#""kept":{"held":1}"#),
    (GIT_PRUNE, r#""kept":{"held":1}"#),
    (RESEED, r#""current_grants":4"#),
    (DRILL, "another drill runs: first"),
    ("rust list_all", LAST),
    ("rust list", LAST),
    ("rust list_sessions", "ops/b"),
    ("rust get_session", "job/3"),
    ("rust record_list", "job/4"),
    ("rust history", "released"),
    ("rust list_permissions", "team"),
    ("rust audit", "team"),
    ("rust Session::grants", "own/2"),
    ("rust Session::waits", "job/3"),
    ("python [it.scope for it in client.list('job/')]", LAST),
    ("python client.list_records('job/')", "job/4"),
    ("python asyncio.run(client.alist_records('job/'))", "job/4"),
    ("typescript list", LAST),
    ("typescript listRecords", "job/4"),
];

/// The readers that no fault after the first row can stop: their list has one row, or they only use it
/// to word their answer.
const OTHER_READERS: &[(&str, &str)] = &[
    ("explain @FOLDER/last.jwt", "ops/a"),
    ("release --handle FOLDER/SIDE.handle", r#""released":true"#),
    ("permission revoke team --prefix SIDE/", r#""revoked":true"#),
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (shell, python, node, postgres): run scripts/test all"]
async fn every_reader_gets_the_same_list_across_empty_pages_or_fails() -> Result<()> {
    let site = ListSite::start().await?;
    let node = site.shell.cluster.endpoints();
    let proxy = PagingProxy::start(&node).await?;
    let folder = tempfile::tempdir()?;
    let (node_js, (), ()) = tokio::try_join!(
        typescript::program(folder.path(), "lists"),
        site.delay_many(3),
        fill(&site)
    )?;
    let script = node_js.as_std().get_args().next().context("no script")?;
    let script = script.into();
    let mut readers = Readers { site, script };
    partial_rights_give_no_partial_list(&readers.site).await?;

    for (fault, cause) in [
        (Fault::Cycle, "has no end"),
        (Fault::Refusal, "not a next_page"),
    ] {
        proxy.set_fault(Some(fault));
        for (reader, _) in READERS {
            let output = readers.read(reader, &proxy.endpoint, "proxied").await?;
            let has_failed = output.code != Some(0) && output.stdout.is_empty();
            ensure!(
                has_failed && output.stderr.contains(cause),
                "{reader}, with {fault:?}: {output:?}"
            );
        }
    }

    proxy.set_fault(None);
    proxy.take_emptied();
    let mut covered = BTreeSet::new();
    for (reader, part) in READERS.iter().chain(OTHER_READERS) {
        let direct = readers.read(reader, &node, "direct").await?;
        let proxied = readers.read(reader, &proxy.endpoint, "proxied").await?;
        for output in [&direct, &proxied] {
            let has_part = output.stdout.contains(part) || output.stderr.contains(part);
            ensure!(has_part, "{reader} lacks {part}: {output:?}");
        }
        assert_eq!(result(&proxied), result(&direct), "{reader}");
        let emptied = proxy.take_emptied();
        ensure!(!emptied.is_empty(), "{reader} got no empty page");
        covered.extend(emptied.into_iter().map(str::to_owned));
    }
    assert_eq!(covered, paged_rpcs()?, "each paged RPC needs a reader");
    readers.site.admits_last().await?;
    a_cut_queue_says_so(&readers.site).await?;
    typescript_finds_its_grant_behind_another(&readers, &proxy).await?;
    readers.site.shell.cluster.unharmed()
}

/// Returns the path of each RPC whose reply has a `next_page`.
fn paged_rpcs() -> Result<BTreeSet<String>> {
    let files = FileDescriptorSet::decode(epoch_proto::PUBLIC_DESCRIPTORS)?.file;
    let messages = files.iter().flat_map(|file| &file.message_type);
    let paged: BTreeSet<_> = messages
        .filter(|message| message.field.iter().any(|it| it.name() == "next_page"))
        .map(|message| format!(".epochd.v1.{}", message.name()))
        .collect();
    let mut paths = BTreeSet::new();
    for service in files.iter().flat_map(|file| &file.service) {
        for method in &service.method {
            if paged.contains(method.output_type()) {
                paths.insert(format!("/epochd.v1.{}/{}", service.name(), method.name()));
            }
        }
    }
    Ok(paths)
}

/// Makes the rows. `ops/a` then holds job/1, job/2 and [`LAST`], and waits for job/3.
async fn fill(site: &ListSite) -> Result<()> {
    let client = &site.client;
    let a = &site.last.session_id;
    let b = &scale::open(client, "ops/b").await?;
    site.write("job/1", a, 2).await?;
    site.write("job/2", a, 3).await?;
    site.write("job/3", b, 1).await?;
    let released = ["job/4", "direct/1", "direct/2", "proxied/1", "proxied/2"];
    for (scope, request_id) in released.into_iter().zip(2..) {
        let epoch = site.write(scope, b, request_id).await?;
        scale::release(client, scope, b, epoch).await?;
    }
    wait_for_job_3(site, a, 4, 1).await?;
    let drill = scale::open(client, "ops/drill-lock first").await?;
    scale::acquire(client, "other/lock", &drill, 1).await?;
    for side in ["direct", "proxied"] {
        let detach = format!("run run/{side} --ttl 1h --detach FOLDER/{side}.handle -- true");
        site.run_as("ops", &detach).await?.exits(0, &[])?;
        let grant = format!("permission grant team --prefix {side}/ --verbs read");
        site.json(&grant).await?;
    }
    Ok(())
}

/// Queues a wait, which must become the queue's `place`th. The wait ends with its session.
async fn wait_for_job_3(site: &ListSite, session: &str, request_id: u64, place: u32) -> Result<()> {
    let request = v1::AcquireRequest {
        scope: "job/3".to_owned(),
        session_id: session.to_owned(),
        request_id,
        wait: Some(LONG.try_into()?),
        ..v1::AcquireRequest::default()
    };
    let client = site.client.clone();
    tokio::spawn(async move { client.acquire(request).await });
    site.until_waiting("job/3", place).await
}

/// The principal `team` may read only job/1, and may not see other principals' sessions.
async fn partial_rights_give_no_partial_list(site: &ListSite) -> Result<()> {
    for line in [OBJECT_PRUNE, GIT_PRUNE, RESEED] {
        let output = site.run_as("team", line).await?;
        let is_denied = output
            .stderr
            .contains("to read every scope with this prefix");
        ensure!(output.code != Some(0) && is_denied, "{line}: {output:?}");
    }
    for (principal, is_filtered) in [("team", true), ("ops", false)] {
        let output = site.run_as(principal, "session list").await?;
        output.exits(0, &[])?;
        assert_eq!(output.stderr.contains("only your own"), is_filtered);
    }
    Ok(())
}

async fn a_cut_queue_says_so(site: &ListSite) -> Result<()> {
    wait_for_job_3(site, &scale::open(&site.client, "ops/c").await?, 1, 2).await?;
    for (limit, is_cut) in [(1, true), (2, false)] {
        let line = format!("get job/3 --queue-limit {limit}");
        let output = site.run_as("ops", &line).await?;
        assert_eq!(output.stderr.contains("cut at --queue-limit"), is_cut);
    }
    Ok(())
}

/// Returns the exit code and the JSON on stdout, without the values that change by themselves.
fn result(output: &ProcessOutput) -> (Option<i32>, Value) {
    fn settle(value: &mut Value) {
        match value {
            Value::Array(items) => items.iter_mut().for_each(settle),
            Value::Object(fields) => {
                fields.retain(|name, _| !["left", "now_ms", "cursor"].contains(&name.as_str()));
                // Each reseed takes a new epoch.
                if fields.contains_key("current_grants") {
                    fields.remove("epoch");
                }
                fields.values_mut().for_each(settle);
            }
            _ => {}
        }
    }
    let mut json = output.json().unwrap_or_else(|_| json!(output.stdout));
    settle(&mut json);
    (output.code, json)
}

struct Readers {
    site: ListSite,
    /// The compiled TypeScript program.
    script: PathBuf,
}

impl Readers {
    async fn read(&self, reader: &str, endpoint: &str, side: &str) -> Result<ProcessOutput> {
        match reader.split_once(' ') {
            Some(("rust", call)) => {
                let answer = self.rust(&site::client(endpoint)?, call).await;
                let (code, stdout, stderr) = match answer {
                    Ok(json) => (Some(0), json.to_string(), String::new()),
                    Err(error) => (Some(1), String::new(), error.to_string()),
                };
                Ok(ProcessOutput {
                    code,
                    stdout,
                    stderr,
                })
            }
            Some(("python", call)) => {
                let mut python = Python::without_cluster()?;
                self.site.point(&mut python.command, endpoint, "ops");
                let code =
                    format!("import asyncio, epochd\nclient = epochd.connect()\nprint({call})");
                run(python.command.args(["-c", &code])).await
            }
            Some(("typescript", call)) => run(&mut self.typescript(endpoint, call)).await,
            _ => {
                let line = reader.replace("SIDE", side);
                self.site.epochctl(endpoint, "ops", &line).await
            }
        }
    }

    fn typescript(&self, endpoint: &str, call: &str) -> Command {
        let mut command = Command::new("node");
        command.arg(&self.script).arg(call).kill_on_drop(true);
        self.site.point(&mut command, endpoint, "ops");
        command
    }

    async fn rust(&self, client: &Client, call: &str) -> Result<Value> {
        let session = v1::GetSessionRequest {
            session_id: self.site.last.session_id.clone(),
            ..v1::GetSessionRequest::default()
        };
        Ok(match call {
            "list_all" => json!(client.list_all(v1::ListRequest::default()).await?),
            "list" => json!(client.list(Default::default()).await?),
            "list_sessions" => json!(client.list_sessions(Default::default()).await?),
            "get_session" => json!(client.get_session(session).await?),
            "record_list" => json!(client.record_list(Default::default()).await?),
            "history" => json!(client.history(Default::default()).await?),
            "list_permissions" => json!(client.list_permissions(Default::default()).await?),
            "audit" => json!(client.audit(Default::default()).await?),
            "Session::grants" | "Session::waits" => self.own_session(client, call).await?,
            _ => bail!("no reader {call}"),
        })
    }

    /// Lists the scopes of a new session, which has two grants and a wait.
    async fn own_session(&self, client: &Client, call: &str) -> Result<Value> {
        let session = client.open_session(&"ops/own".parse()?, LONG).await?;
        let scopes = ["own/1".parse()?, "own/2".parse()?];
        let _grants = session.acquire_many(&scopes).await?;
        wait_for_job_3(&self.site, &session.id().to_string(), 1 << 52, 2).await?;
        let listed: Result<Vec<_>, _> = if call == "Session::grants" {
            let grants = session.grants().await;
            grants.map(|grants| grants.into_iter().map(|grant| grant.scope).collect())
        } else {
            let waits = session.waits().await;
            waits.map(|waits| waits.into_iter().map(|wait| wait.scope).collect())
        };
        session.close().await?;
        Ok(json!(listed?))
    }
}

/// A scope that is transferred to a session makes the package list that session's grants. It must not
/// count its own grant as lost because an earlier page lacks it.
async fn typescript_finds_its_grant_behind_another(
    readers: &Readers,
    proxy: &PagingProxy,
) -> Result<()> {
    let site = &readers.site;
    let mut command = readers.typescript(&proxy.endpoint, "withGrant");
    let mut worker = command.stdin(Stdio::piped()).spawn()?;
    let request = v1::GetRequest {
        scope: "kept".to_owned(),
        queue_limit: 0,
    };
    let holder = async || {
        site.client
            .get(request.clone())
            .await?
            .session
            .context("it is free")
    };
    let transfer = v1::TransferRequest {
        scope: LAST.to_owned(),
        epoch: site.last.epoch,
        session_id: site.last.session_id.clone(),
        to: wait::until("the worker has its grant", holder).await?,
    };
    site.client.transfer(transfer).await?;
    // A listing has four empty pages before the second grant. A fifth belongs to the next keepalive.
    let mut pages = 0;
    eventually!({
        pages += proxy.take_emptied().len();
        pages > 4
    });
    let status = wait::bounded("the worker ends", worker.wait()).await??;
    ensure!(status.success(), "the worker ended with {status}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_new_leader_continues_a_list() -> Result<()> {
    let mut cluster = Cluster::start().await?;
    let held = grants::take(&cluster.leader_client().await?, "job", 3).await?;
    let client = cluster.library_client()?;
    let mut pages = Pages::new(v1::ListRequest {
        limit: 2,
        ..v1::ListRequest::default()
    });
    let mut listed = pages.next(&client).await?.context("no page")?.scopes;
    cluster.replace_leader().await?;
    listed.extend(pages.next(&client).await?.context("no page")?.scopes);
    assert_eq!(pages.next(&client).await?, None);
    assert!(listed.iter().map(|state| &state.scope).eq(held.keys()));
    cluster.unharmed()
}

/// A node examines 10,000 scopes for one page, so these lists begin with an empty page of its own.
mod slow {
    use super::*;

    const SCOPES: u64 = 10_048;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (shell, postgres): run scripts/test long"]
    async fn prune_and_reseed_find_a_holder_behind_10_048_lock_delays() -> Result<()> {
        let mut site = ListSite::start().await?;
        site.delay_many(SCOPES).await?;
        begins_with_an_empty_page(&site, "").await?;
        for prune in [OBJECT_PRUNE, GIT_PRUNE] {
            let report = site.json(prune).await?;
            assert_eq!(report["forgotten"], json!([]), "{prune}");
            assert_eq!(report["kept"], json!({"held": 1}), "{prune}");
        }
        assert_eq!(site.json(RESEED).await?["current_grants"], 1);
        site.admits_last().await?;
        site.shell.cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs tools (shell, postgres): run scripts/test long"]
    async fn a_holders_scope_is_listed_behind_10_048_scopes_of_others() -> Result<()> {
        let mut site = ListSite::start().await?;
        site.hold_many(SCOPES, LONG).await?;
        begins_with_an_empty_page(&site, "ops/a").await?;
        let listed = site.json("list --holder ops/a").await?;
        assert_eq!(listed["scopes"][0]["scope"], LAST);
        let all = site.json("list").await?;
        assert_eq!(all["scopes"].as_array().map(Vec::len), Some(10_049));
        site.shell.cluster.unharmed()
    }

    async fn begins_with_an_empty_page(site: &ListSite, holder: &str) -> Result<()> {
        let mut pages = Pages::new(v1::ListRequest {
            holder: holder.to_owned(),
            ..v1::ListRequest::default()
        });
        let first = pages.next(&site.client).await?.context("no page")?;
        ensure!(first.scopes.is_empty() && first.next_page.is_some());
        Ok(())
    }
}
