//! This file tests the limits of what the replicated state holds.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use epoch_client::Client;
use epoch_proto::v1::{
    AcquireManyRequest, CloseRequest, DeleteRecordRequest, Grant, KeysRequest, OpenRequest,
    PutRecordRequest,
};
use epoch_tests::cluster::Cluster;
use epoch_tests::setting::setting;
use epoch_tests::{clock, eventually, scale};
use serde_json::json;

use super::raw_streams::RawStreams;
use super::{BYSTANDERS, Rig, for_each, is_over_limit};

const SESSIONS: u64 = 1_000_000;
const GRANTS: u64 = 8_000_000;
/// The limit of a principal that is alone: half of the cluster's.
const TASKS: u64 = 2_000_000;
const SCOPES_PER_CALL: u64 = 64;
const LOCK_DELAY: Duration = Duration::from_hours(24);

async fn open_for(client: &Client, ttl: Duration) -> Result<String> {
    let request = OpenRequest {
        holder: "tenant".to_owned(),
        ttl: Some(ttl.try_into()?),
        ..OpenRequest::default()
    };
    Ok(client.open(request).await?.session_id)
}

/// Acquires the scopes with these numbers, each with a lock delay.
async fn acquire_range(
    client: &Client,
    session: &str,
    numbers: std::ops::Range<u64>,
) -> Result<Vec<Grant>> {
    let request = AcquireManyRequest {
        request_id: numbers.start + 1,
        scopes: numbers.map(|number| format!("held/{number}")).collect(),
        session_id: session.to_owned(),
        lock_delay: Some(LOCK_DELAY.try_into()?),
        ..AcquireManyRequest::default()
    };
    Ok(client.acquire_many(request).await?.grants)
}

/// Returns how many MiB the nodes have written to files and sockets in total. Waits first until all
/// nodes have the same log.
async fn written_mib(cluster: &Cluster) -> Result<u64> {
    cluster.agreed().await?;
    let mut bytes = 0;
    for id in cluster.ids() {
        let counters = std::fs::read_to_string(format!("/proc/{}/io", cluster.pid(id)?))?;
        let written = counters
            .lines()
            .find_map(|line| line.strip_prefix("wchar: "));
        bytes += written.context("no wchar")?.parse::<u64>()?;
    }
    Ok(bytes >> 20)
}

mod optimised {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn sessions_that_expire_in_the_same_second() -> Result<()> {
        const SAMPLE: u32 = 20_000;
        let mut rig = Rig::start().await?;
        let (client, begun) = (&rig.client.clone(), clock::boot());
        for_each(SAMPLE.into(), 512, async |_| {
            open_for(client, Duration::from_secs(1)).await
        })
        .await?;
        // Estimate twice the time that the opens will take.
        let filling = clock::since(begun) / SAMPLE * u32::try_from(2 * SESSIONS)?;
        rig.until("epochd_sessions", BYSTANDERS).await?;
        let end = clock::boot() + filling;
        for_each(SESSIONS - BYSTANDERS, 512, async |_| {
            open_for(client, end.saturating_sub(clock::boot())).await
        })
        .await?;
        is_over_limit(open_for(client, filling).await)?;
        rig.passed("1,000,000 sessions are open").await?;
        tokio::time::sleep(end.saturating_sub(clock::boot())).await;
        rig.passed("their TTL has passed").await?;
        rig.change_leader().await?;
        rig.until("epochd_sessions", BYSTANDERS).await?;
        rig.passed("they have ended").await?;
        rig.change_leader_and_restart().await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn retried_tasks_of_one_principal() -> Result<()> {
        let mut rig = Rig::start().await?;
        let client = &rig.client.clone();
        let open = async |number: u64, attempt| {
            let request = OpenRequest {
                holder: "tenant".to_owned(),
                ttl: Some(Duration::from_secs(1).try_into()?),
                task: Some(format!("{number:064}")),
                attempt: Some(attempt),
                ..OpenRequest::default()
            };
            anyhow::Ok(client.open(request).await?)
        };
        for_each(TASKS, 512, async |number| open(number, 2).await).await?;
        rig.until("epochd_tasks_remembered", TASKS).await?;
        rig.passed("2,000,000 tasks are remembered").await?;
        is_over_limit(open(TASKS, 2).await)?;
        open(TASKS, 1).await?;
        ensure!(open(0, 1).await.is_err(), "the oldest task is forgotten");
        rig.change_leader_and_restart().await
    }

    /// This test also produces more events than the nodes keep for watches.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn grants_of_one_session_that_expires_and_leaves_lock_delays() -> Result<()> {
        let (mut rig, all) = (Rig::start().await?, setting("EPOCH_GRANTS", GRANTS)?);
        let (client, count) = (&rig.client.clone(), all - BYSTANDERS);
        let session = &open_for(client, Duration::from_secs(10)).await?;
        let fill = for_each(count.div_ceil(SCOPES_PER_CALL), 16, async |call| {
            let first = call * SCOPES_PER_CALL;
            if call % 64 == 0 {
                let renew = format!("/v1/sessions/{session}/keepalive");
                rig.cluster
                    .client(1)?
                    .post(&renew, &json!({}))
                    .await?
                    .ok()?;
            }
            acquire_range(client, session, first..count.min(first + SCOPES_PER_CALL)).await
        });
        fill.await?;
        if all == GRANTS {
            is_over_limit(acquire_range(client, session, count..count + 1).await)?;
        }
        rig.passed(&format!("{all} grants are held")).await?;
        rig.change_leader().await?;
        rig.until("epochd_grants_held", BYSTANDERS).await?;
        rig.passed("they have expired, and their lock delays run")
            .await?;
        rig.change_leader_and_restart().await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn a_close_that_outlasts_its_call_says_so_and_can_be_repeated() -> Result<()> {
        let mut rig = Rig::start().await?;
        let (client, cluster) = (&rig.client.clone(), &rig.cluster);
        let session = &open_for(client, Duration::from_hours(1)).await?;
        let fill = async |call: u64| {
            let first = call * SCOPES_PER_CALL;
            acquire_range(client, session, first..first + SCOPES_PER_CALL).await
        };
        for_each(500, 16, fill).await?;
        let follower = cluster.client(rig.leader() % 3 + 1)?;
        let path = format!("/v1/sessions/{session}");
        let losses = follower.request("GET", &format!("{path}/losses"))?;
        let losses = losses.send().await?;
        for id in cluster.ids() {
            cluster.slow_disk(id, 200)?;
        }
        let close = || follower.request("DELETE", &path);
        let first = follower.without_retries().send(close()?).await?;
        first.is_problem(503, "NO_QUORUM")?;
        ensure!(first.text.contains("still being freed"), "{}", first.text);
        follower.send(close()?).await?.ok()?;
        ensure!(follower.scopes("held/", 1).await?.is_empty());
        ensure!(losses.text().await?.contains("SESSION_EXPIRED"));
        rig.passed("the session is closed").await?;
        rig.cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn request_ids_of_sessions_that_close_together() -> Result<()> {
        const CLOSING: u64 = 128;
        let mut rig = Rig::start().await?;
        let (client, mut sessions) = (&rig.client.clone(), Vec::new());
        for _ in 0..CLOSING {
            sessions.push(scale::open(client, "tenant").await?);
        }
        let session = |number| anyhow::Ok(&sessions[usize::try_from(number % CLOSING)?]);
        let cycle = async |number| {
            let (scope, session) = (format!("spent/{number}"), session(number)?);
            let epoch = scale::acquire(client, &scope, session, number / CLOSING + 1).await?;
            scale::release(client, &scope, session, epoch).await
        };
        for_each(CLOSING * 1_030, 512, cycle).await?;
        rig.passed("each session remembers 1,024 request ids")
            .await?;
        let close = async |number| {
            let session_id = session(number)?.clone();
            Ok(client.close(CloseRequest { session_id }).await?)
        };
        for_each(CLOSING, 512, close).await?;
        rig.until("epochd_sessions", BYSTANDERS).await?;
        rig.change_leader_and_restart().await
    }

    /// The records make the backup so large that it cannot be sent completely while the caller does
    /// not read.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn records_and_backups_being_sent() -> Result<()> {
        const BACKUPS: u64 = 16;
        let mut rig = Rig::start().await?;
        let client = &rig.client.clone();
        let (session, mut written) = (&scale::open(client, "tenant").await?, Vec::new());
        let put = async |grant: Grant| {
            let request = PutRecordRequest {
                scope: grant.scope.clone(),
                epoch: grant.epoch,
                session_id: session.clone(),
                value: rand::random::<[u8; 64]>().repeat(64),
                intent_id: Some("put".to_owned()),
                ..PutRecordRequest::default()
            };
            client.record_put(request).await?;
            anyhow::Ok((grant.scope, grant.epoch))
        };
        for first in (0..).step_by(64) {
            let grants = acquire_range(client, session, first..first + 64).await?;
            let all = futures::future::try_join_all(grants.into_iter().map(&put)).await;
            let Ok(all) = all else {
                is_over_limit(all)?;
                break;
            };
            written.extend(all);
        }
        ensure!(written.len() > 60_000, "only {} records fit", written.len());
        rig.passed("the records fill 256 MiB").await?;
        let mut backups = RawStreams::to(&rig.cluster.addresses(rig.leader())?[0]).await?;
        assert_eq!(
            backups.get_until_refused("/v1/backup", BACKUPS).await?,
            BACKUPS
        );
        rig.passed("16 backups are being sent").await?;
        drop(backups);
        let delete = async |number| {
            let (scope, epoch) = written[usize::try_from(number)?].clone();
            let request = DeleteRecordRequest {
                scope,
                epoch,
                session_id: session.clone(),
                ..DeleteRecordRequest::default()
            };
            Ok(client.record_delete(request).await?)
        };
        for_each(written.len().try_into()?, 4_096, delete).await?;
        rig.passed("the records are deleted").await?;
        rig.change_leader_and_restart().await
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn a_new_leader_resends_little_of_a_long_log() -> Result<()> {
        const LOG_MIB: u64 = 128;
        // Prevent snapshots and checkpoints, so that almost all bytes that an idle node writes go
        // to its peers.
        let cluster = Cluster::start_with(&["--snapshot-log-bytes", "4294967296"]).await?;
        let mut rig = Rig::on(cluster, &[]).await?;
        let client = &rig.client.clone();
        let session_id = scale::open(client, "tenant").await?;
        // Each writer has a grant of its own. Writes under one grant take turns, and would make only
        // small log entries.
        let write = async |number: u64, times| {
            let scope = format!("large/{number}");
            let put = PutRecordRequest {
                epoch: scale::acquire(client, &scope, &session_id, number + 1).await?,
                scope,
                session_id: session_id.clone(),
                value: vec![7; 4_096],
                ..PutRecordRequest::default()
            };
            for_each(times, 1, async |_| {
                Ok(client.record_put(put.clone()).await?)
            })
            .await
        };
        for_each(64, 64, async |number| write(number, LOG_MIB * 4).await).await?;
        let before = written_mib(&rig.cluster).await?;
        // Check that bytes to peers are counted. The three nodes' files account for only six times
        // the log, because each is written first with zeros, and then with entries.
        ensure!(before > 7 * LOG_MIB, "only {before} MiB were counted");
        rig.change_leader().await?;
        write(64, 1).await?;
        let sent = written_mib(&rig.cluster).await? - before;
        rig.passed(&format!("that has taken {sent} MiB")).await?;
        ensure!(sent < LOG_MIB / 4, "{sent} MiB were sent");
        rig.cluster.unharmed()
    }

    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "needs release builds: run scripts/test long"]
    async fn members() -> Result<()> {
        let mut rig = Rig::on(Cluster::start().await?, &[]).await?;
        for _ in 4..=9 {
            let id = rig.cluster.join().await?;
            rig.cluster.start_node(id)?;
            let promote = ["member", "promote", &id.to_string()];
            eventually!(rig.cluster.epochctl(&promote).await?.code == Some(0));
        }
        let tenth = ["member", "add", &rig.cluster.free_addresses()?.join(",")];
        let refused = rig.cluster.epochctl(&tenth).await?;
        ensure!(
            refused.code != Some(0) && refused.stderr.contains('9'),
            "{refused:?}"
        );
        rig.passed("nine members vote").await?;
        for id in 4..=9 {
            rig.cluster
                .epochctl_ok(&["member", "remove", &id.to_string()])
                .await?;
            rig.cluster.forget(id).await?;
            // Retire the removed node's keys. Otherwise too few of the bundle's keys would be left
            // to sign the next bundle.
            let keys = rig.client.keys(KeysRequest::default()).await?.keys;
            for key in keys.iter().filter(|key| key.node == id) {
                rig.cluster
                    .epochctl_ok(&["key", "retire", "--", &key.kid])
                    .await?;
            }
        }
        rig.passed("six are removed").await?;
        rig.change_leader_and_restart().await
    }
}
