//! This file tests that an earlier leader's entry is committed only together with an entry of the
//! current leader (Figure 8 of the Raft paper).

use anyhow::{Result, ensure};
use epoch_tests::cluster::{Cluster, number};
use epoch_tests::{eventually, wait};

/// Stops all nodes while only the leader has the last entry. Returns that node, and the entry's index.
async fn strand_an_entry(cluster: &mut Cluster) -> Result<(u64, u64)> {
    cluster.start_all().await?;
    let [leader, followers @ ..] = cluster.roles().await?;
    let client = cluster.client(leader)?.without_retries();
    let session = client.open("worker", "1h").await?;
    cluster.agreed().await?;
    followers.iter().try_for_each(|id| cluster.pause(*id))?;
    drop(client.acquire("scope", &session, 1).await);
    cluster.kill_all()?;
    let last = |id| number(&cluster.inspect(id, &[])?["log"], "last_index");
    // On a busy machine, the leader may have stepped down before the acquire arrived. The caller
    // then tries again.
    ensure!(last(leader)? > last(followers[0])?.max(last(followers[1])?));
    Ok((leader, last(leader)?))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_follower_applies_no_stranded_entry_while_the_new_leaders_own_is_unflushed() -> Result<()>
{
    let mut cluster = Cluster::init()?;
    cluster.make_bendable()?;
    let (leader, stranded) = wait::until("an entry is stranded", async || {
        strand_an_entry(&mut cluster).await
    })
    .await?;
    let follower = cluster.all_but(leader)[0];
    cluster.slow_disk(leader, 500)?;
    cluster.start_node(leader)?;
    cluster.start_node(follower)?;
    eventually!(cluster.applied(follower).await? >= stranded);
    cluster.kill(leader)?;
    // The follower is alone now, so no leader can tell it of further commits. So if it applies the
    // new leader's own entry, it had already learned that this entry was committed.
    eventually!(cluster.applied(follower).await? > stranded);
    cluster.unharmed()
}
