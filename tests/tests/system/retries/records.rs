//! This file tests that a record write takes effect once at most, and never after a later one.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, Grant, Options, RecordOptions};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::command_line::{ProcessOutput, run_epochctl};
use epoch_tests::eventually;
use epoch_tests::json_client::HttpResponse;
use futures::future::try_join_all;
use serde_json::{Value, json};
use tonic::Code;

use super::relay::{self, Call};

/// More writes than a record remembers.
const MANY: usize = 20;

async fn hold(cluster: &Cluster, scope: &str) -> Result<Grant> {
    hold_with(&cluster.library_client()?, scope).await
}

async fn hold_with(client: &Client, scope: &str) -> Result<Grant> {
    let ttl = Duration::from_secs(600);
    let session = client.open_session(&"worker".parse()?, ttl).await?;
    Ok(session.acquire(&scope.parse()?).await?)
}

async fn put_pages(grant: &Grant, count: usize) -> Result<()> {
    for _ in 0..count {
        grant.put_record("page", RecordOptions::default()).await?;
    }
    Ok(())
}

async fn value(client: &Client, grant: &Grant) -> Result<String> {
    let record = client.get_record(grant.scope()).await?;
    Ok(String::from_utf8(record.value.context("no record")?)?)
}

/// Runs `epochctl record` as a second process under the grant.
async fn record(endpoints: &str, grant: &Grant, command: &[&str]) -> Result<ProcessOutput> {
    let (session, epoch) = (grant.session().id().to_string(), grant.epoch().to_string());
    let held = ["--session", &session, "--epoch", &epoch];
    let verb = ["-o", "json", "record", command[0], grant.scope().as_str()];
    run_epochctl(endpoints, &[&verb, &held[..], &command[1..]].concat()).await
}

/// Runs a command whose first try gets no answer, and runs `meanwhile` before the retry. Returns
/// the command's output and that first try.
async fn retried(
    cluster: &Cluster,
    grant: &Grant,
    command: &[&str],
    meanwhile: impl AsyncFn(&Call) -> Result<()>,
) -> Result<(ProcessOutput, Call)> {
    let [node, ..] = cluster.addresses(1)?;
    let (proxy, mut calls) = relay::start(node).await?;
    let mut first = None;
    let relay = async {
        while let Some(mut call) = calls.recv().await {
            if (call.is("Put") || call.is("Delete")) && first.is_none() {
                meanwhile(&call).await?;
                call.fail(Code::Unavailable)?;
                first = Some(call);
            } else {
                tokio::spawn(call.pass_on());
            }
        }
        anyhow::bail!("the proxy has ended")
    };
    let output = tokio::select! {
        failure = relay => return failure,
        output = record(&proxy, grant, command) => output?,
    };
    Ok((output, first.context("no write")?))
}

/// Gives `worker` an endpoint at which its first write gets no answer. That first try reaches the
/// node just before the worker reads the record.
pub(crate) async fn with_a_late_first_write(
    worker: impl AsyncFnOnce(&str) -> Result<()>,
) -> Result<()> {
    let cluster = Cluster::init_single_as(&[])?.started().await?;
    let [node, ..] = cluster.addresses(1)?;
    let (proxy, mut calls) = relay::start(node).await?;
    let (mut first, mut has_arrived) = (None, false);
    let relay = async {
        while let Some(call) = calls.recv().await {
            if call.is("Put") && first.is_none() {
                first = Some(call);
                continue;
            }
            if call.is("epochd.v1.RecordService/Get") {
                first.as_ref().context("no write")?.deliver().await?;
                has_arrived = true;
            }
            tokio::spawn(call.pass_on());
        }
        anyhow::bail!("the proxy has ended")
    };
    tokio::select! {
        failure = relay => return failure,
        worked = worker(&proxy) => worked?,
    }
    ensure!(has_arrived, "the worker has not read its record");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_librarys_write_that_timed_out_never_undoes_later_ones() -> Result<()> {
    with_a_late_first_write(async |endpoint| {
        let client = Client::connect([endpoint.parse()?], Options::default())?;
        let grant = hold_with(&client, "crawl").await?;
        put_pages(&grant, MANY).await?;
        grant.put_record("done", RecordOptions::default()).await?;
        assert_eq!(value(&client, &grant).await?, "done");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_late_copy_of_a_command_changes_nothing_after_any_number_of_later_writes() -> Result<()> {
    let cluster = Cluster::init_single_as(&[])?.started().await?;
    let grant = hold(&cluster, "crawl").await?;
    let commands = [
        &["put", "old"][..],
        &["put", "old", "--intent", "named"],
        &["delete"],
    ];
    let mut copies = Vec::new();
    for command in commands {
        let (output, first) = retried(&cluster, &grant, command, async |_| Ok(())).await?;
        output.exits(0, &[])?;
        copies.push(first);
    }
    put_pages(&grant, MANY).await?;
    grant.put_record("done", RecordOptions::default()).await?;
    for copy in copies {
        copy.deliver().await?;
        assert_eq!(value(&cluster.library_client()?, &grant).await?, "done");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn an_overtaken_retry_is_written_once_or_says_that_its_outcome_is_unknown() -> Result<()> {
    let cluster = Cluster::init_single_as(&[])?.started().await?;
    let grant = hold(&cluster, "crawl").await?;
    for (is_delivered, later, code, expected) in [
        (false, 1, 0, "own"),
        (true, 1, 0, "page"),
        (true, MANY, 6, "page"),
    ] {
        let overtake = async |first: &Call| {
            if is_delivered {
                first.deliver().await?;
            }
            put_pages(&grant, later).await
        };
        let (output, first) = retried(&cluster, &grant, &["put", "own"], overtake).await?;
        output.exits(code, &[])?;
        assert_eq!(output.stderr.contains("unknown"), code == 6, "{output:?}");
        first.deliver().await?;
        assert_eq!(value(&cluster.library_client()?, &grant).await?, expected);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn concurrent_tasks_and_processes_all_write_also_behind_a_faster_clock() -> Result<()> {
    let cluster = Cluster::init_single_as(&[])?.started().await?;
    let grant = hold(&cluster, "crawl").await?;
    let hour_ahead_us = (epoch_os::clock::unix_ms() + 3_600_000) * 1_000;
    let ahead = json!({"request_id": hour_ahead_us, "value": ""});
    write(&cluster, &grant, "PUT", ahead).await?.ok()?;
    let task = async |_| {
        let written = grant.put_record("task", RecordOptions::default()).await?;
        anyhow::Ok(written.revision)
    };
    let process = async |_| {
        let output = record(&cluster.endpoints(), &grant, &["put", "process"]).await?;
        number(&output.json()?, "revision")
    };
    let (tasks, processes) = tokio::try_join!(
        try_join_all((0..MANY).map(task)),
        try_join_all((0..6).map(process))
    )?;
    ensure!(tasks.is_sorted(), "{tasks:?}");
    assert_eq!(
        [tasks, processes]
            .concat()
            .into_iter()
            .collect::<BTreeSet<_>>()
            .len(),
        MANY + 6
    );
    Ok(())
}

async fn write(
    cluster: &Cluster,
    grant: &Grant,
    method: &str,
    mut body: Value,
) -> Result<HttpResponse> {
    body["session_id"] = grant.session().id().to_string().into();
    body["epoch"] = grant.epoch().get().into();
    let path = format!("/v1/record?scope={}", grant.scope());
    cluster
        .client(1)?
        .raw(method, &path, body.to_string())
        .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn over_json_the_answer_confirms_a_request_id() -> Result<()> {
    let cluster = Cluster::init_single_as(&[])?.started().await?;
    let grant = hold(&cluster, "crawl").await?;
    let put = async |id: u64, value: &str| {
        write(
            &cluster,
            &grant,
            "PUT",
            json!({"request_id": id, "value": value}),
        )
        .await
    };
    let first = put(2, "").await?.ok()?;
    let revision = &first["revision"];
    assert_eq!(
        first,
        json!({"revision": revision, "replayed": false, "request_id": 2})
    );
    let retry = put(2, "").await?.ok()?;
    assert_eq!(
        retry,
        json!({"revision": revision, "replayed": true, "request_id": 2})
    );
    put(2, "eA").await?.is_problem(422, "REQUEST_ID_REUSED")?;
    put(0, "").await?.is_problem(400, "INVALID_ARGUMENT")?;
    let late = write(&cluster, &grant, "DELETE", json!({"request_id": 1})).await?;
    late.is_problem(422, "REQUEST_ID_TOO_OLD")?;
    assert_eq!([&late.body["highest"], &late.body["forgotten"]], [2, 0]);
    // The answer to a write without a request id has none either.
    let plain = write(
        &cluster,
        &grant,
        "DELETE",
        json!({"intent_id": "epochd-call:1"}),
    )
    .await?;
    let plain = plain.ok()?;
    ensure!(
        plain["deleted"] == true && plain.get("request_id").is_none(),
        "{plain}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_reissue_keeps_a_record_whose_ttl_has_run_out_under_its_holder() -> Result<()> {
    let cluster = Cluster::init_single_as(&[])?.started().await?;
    let (grant, witness) = (hold(&cluster, "kept").await?, hold(&cluster, "free").await?);
    let (client, ttl) = (cluster.library_client()?, Duration::from_secs(1));
    for writer in [&grant, &witness] {
        writer
            .put_record_with_ttl("x", ttl, RecordOptions::default())
            .await?;
    }
    witness.release().await?;
    eventually!(client.get_record(witness.scope()).await?.value.is_none());
    let reissued = grant
        .session()
        .request(grant.scope())
        .reissue()
        .send()
        .await?;
    assert_eq!(value(&client, &reissued).await?, "x");
    reissued.release().await?;
    assert_eq!(client.get_record(grant.scope()).await?.value, None);
    Ok(())
}
