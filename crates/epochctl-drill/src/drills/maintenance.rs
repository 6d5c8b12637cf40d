//! What operators do on purpose: move the leader, restart and replace nodes, rotate keys.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use epoch_client::{Client, v1};
use epoch_lab::{Event, NodeState};

use crate::eventually;
use crate::launcher::wait;
use crate::load::TTL;
use crate::own::OwnCluster;
use crate::run::Run;
use crate::running::check_all_up;

/// Makes `node` the leader. The cluster refuses the transfer until the node has caught up.
pub(super) async fn transfer_to(client: &Client, node: u64) -> Result<()> {
    let request = v1::TransferLeaderRequest { node };
    eventually!(client.transfer_leader(request).await?.leader == node);
    Ok(())
}

/// The voters, with the leader last.
pub(super) async fn voters(run: &mut Run) -> Result<Vec<v1::Member>> {
    let mut members = run.client().members().await?.members;
    members.retain(|member| member.role != "learner");
    run.random.shuffle(&mut members);
    members.sort_by_key(|member| member.role == "leader");
    Ok(members)
}

pub(super) async fn leader_transfer(run: &mut Run) -> Result<()> {
    for v1::Member { id, .. } in voters(run).await? {
        let members = run.client().members().await?.members;
        run.log.expect("all nodes are up", check_all_up(&members))?;
        run.confirm_lock().await?;
        run.log
            .fault(format!("the leadership is transferred to node {id}"));
        run.log.expect(
            format!("node {id} leads"),
            transfer_to(run.client(), id).await,
        )?;
        run.expect_grants("grants go on").await?;
        run.log.healed(format!("node {id} serves"));
        run.sleep_ms(500..=1_000).await;
    }
    Ok(())
}

pub(super) async fn rolling_restart(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    for v1::Member { id, role, .. } in voters(run).await? {
        run.log.fault(format!("{role} {id} gets SIGTERM"));
        let stops = async {
            let status = own.terminate(id).await?;
            ensure!(status.success(), "it ended with {status}");
            Ok(())
        };
        run.log
            .expect(format!("node {id} stops cleanly"), stops.await)?;
        run.expect_grants("grants go on").await?;
        own.recover(format!("node {id} is back")).await?;
    }
    Ok(())
}

/// Adds a new node in the place of `old`, which is then stopped and forgotten. Returns the new id.
pub(super) async fn replace(run: &mut Run, own: &mut OwnCluster, old: u64) -> Result<u64> {
    let [client, peer, admin] = own.free_addresses()?;
    let added = run
        .client()
        .add_member(v1::AddMemberRequest {
            client,
            peer,
            admin,
        })
        .await?;
    let node = added.node;
    own.join_as(node, &added.join_token)?;
    own.start_node(node)?;
    own.observe()?;
    let request = v1::PromoteMemberRequest {
        node,
        replaces: Some(old),
    };
    let promote = async || Ok(run.client().promote_member(request).await?);
    let promoted = wait::until("the new node has caught up", promote).await;
    run.log.expect(
        format!("the new node {node} votes in the place of node {old}"),
        promoted,
    )?;
    own.forget(old).await?;
    own.observe()?;
    run.log.record(Event::Node {
        node: old,
        state: NodeState::Silent,
    });
    retire(run.client(), |key| key.node == old).await?;
    let signs = async {
        let is_own = |key: &v1::NodeSigningKey| key.node == node && key.state == "signing";
        eventually!(
            run.client()
                .keys(v1::KeysRequest::default())
                .await?
                .keys
                .iter()
                .any(is_own)
        );
        Ok(())
    };
    run.log
        .expect(format!("the key of node {node} signs"), signs.await)?;
    own.recover(format!("node {old} is replaced")).await?;
    // The clients are given the new addresses, as an operator would.
    run.finish_load().await?;
    run.move_to(own.endpoints()?).await?;
    run.start_load().await?;
    Ok(node)
}

pub(super) async fn member_replaced(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let [dead, ..] = own.roles(&mut run.random).await?;
    run.log
        .fault(format!("leader {dead} is killed, and its disk is gone"));
    own.kill(dead)?;
    std::fs::remove_dir_all(own.folder(dead))?;
    own.expect_leader_besides(dead).await?;
    let new = replace(run, own, dead).await?;
    run.log.expect(
        format!("node {new} can lead"),
        transfer_to(run.client(), new).await,
    )?;
    run.expect_grants("it grants").await
}

/// Retires keys, and waits until they have left the bundle.
async fn retire(client: &Client, is_old: impl Fn(&v1::NodeSigningKey) -> bool) -> Result<()> {
    let old = async || {
        anyhow::Ok(
            client
                .keys(v1::KeysRequest::default())
                .await?
                .keys
                .into_iter()
                .filter(&is_old),
        )
    };
    for key in old().await? {
        client
            .retire_key(v1::RetireRequest { kid: key.kid })
            .await?;
    }
    eventually!(old().await?.count() == 0);
    Ok(())
}

async fn signing_keys(client: &Client) -> Result<BTreeSet<String>> {
    let keys = client
        .keys(v1::KeysRequest::default())
        .await?
        .keys
        .into_iter();
    Ok(keys
        .filter(|key| key.state == "signing")
        .map(|key| key.kid)
        .collect())
}

pub(super) async fn key_rotated(run: &mut Run, own: &mut OwnCluster) -> Result<()> {
    let scope = run.new_scope("signed")?;
    let old = signing_keys(run.client()).await?;
    let session = run.caller.open(12 * TTL).await?;
    let before = session.acquire(&scope, 1, None).await?;
    run.log.fault("all signing keys are rotated");
    run.client()
        .rotate_keys(v1::RotateRequest::default())
        .await?;
    let rotated = async {
        eventually!(signing_keys(run.client()).await?.difference(&old).count() == old.len());
        Ok(())
    };
    run.log
        .expect("every node signs with a new key", rotated.await)?;
    let [leader, ..] = own.roles(&mut run.random).await?;
    run.log.fault(format!("leader {leader} is killed"));
    own.kill(leader)?;
    own.expect_leader_besides(leader).await?;
    let verified = async {
        let after = session.acquire(&scope, 1, None).await?;
        let verify = |token| run.caller.trust.verify(token, epoch_os::clock::unix_ms());
        verify(&before.certificate)
            .await
            .context("the old certificate")?;
        let key = verify(&after.certificate).await?.key().to_string();
        ensure!(!old.contains(&key), "the old key {key} still signs");
        Ok(())
    };
    run.log.expect(
        "certificates of an old and of a new key verify",
        verified.await,
    )?;
    session.close().await?;
    own.recover(format!("node {leader} is back")).await?;
    let retired = retire(run.client(), |key| old.contains(&key.kid)).await;
    run.log.expect("the old keys can be retired", retired)
}
