//! `member`: who is in the cluster.

use std::time::Duration;

use epoch_client::Client;
use epoch_core::{NodeId, Reason};
use epoch_proto::v1;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;

use crate::args::{Addresses, MemberCommand};
use crate::escape;
use crate::exit::Failure;
use crate::output::{Output, or_dash, pairs, rows};

/// How often is looked how far a new node has come.
const LOOK_EVERY: Duration = Duration::from_millis(250);

pub(crate) async fn member(
    client: &Client,
    output: Output,
    command: MemberCommand,
) -> Result<(), Failure> {
    match command {
        MemberCommand::List => list(client, output).await,
        MemberCommand::Add { addresses } => add(client, output, addresses).await.map(drop),
        MemberCommand::Promote { node } => {
            let answer = promote(client, node, None).await?;
            output.result(&answer, || format!("node {node} votes"))?;
            note_root(output, answer.needs_root);
            Ok(())
        }
        MemberCommand::Remove { node } => {
            let request = v1::RemoveMemberRequest { node };
            let answer = client.remove_member(request).await?;
            output.result(&answer, || match answer.removed {
                true => format!("node {node} is removed: leave it off"),
                false => format!("node {node} was no member"),
            })?;
            note_root(output, answer.needs_root);
            Ok(())
        }
        MemberCommand::Replace { node, addresses } => {
            replace(client, output, node, addresses).await
        }
    }
}

async fn list(client: &Client, output: Output) -> Result<(), Failure> {
    let answer = client.members().await?;
    output.result(&answer, || {
        let row = |member: &v1::Member| {
            let behind = member.matched.map(|has| answer.last.saturating_sub(has));
            [
                member.id.to_string(),
                member.role.clone(),
                member.state.clone(),
                or_dash(behind.as_ref()),
                member.client.clone(),
                member.peer.clone(),
                member.admin.clone(),
            ]
        };
        let header = ["NODE", "ROLE", "STATE", "BEHIND", "CLIENT", "PEER", "ADMIN"];
        rows(header, answer.members.iter().map(row))
    })
}

async fn add(client: &Client, output: Output, addresses: Addresses) -> Result<NodeId, Failure> {
    let Addresses {
        client: for_clients,
        peer,
        admin,
    } = addresses;
    let request = v1::AddMemberRequest {
        client: for_clients,
        peer,
        admin,
    };
    let added = client.add_member(request).await?;
    output.result(&added, || {
        pairs([
            ("node", added.node.to_string()),
            ("join token", added.join_token.clone()),
        ])
    })?;
    output.note(
        "unless its folder is already made, run where the peer CA's key is: epochd join TOKEN --data-dir DIR --peer-ca-cert \
         FILE --peer-ca-key FILE. Then copy DIR to the new host, and run there: epochd serve --data-dir DIR",
    );
    Ok(added.node)
}

async fn promote(
    client: &Client,
    node: NodeId,
    replaces: Option<NodeId>,
) -> Result<v1::PromoteMemberResponse, Failure> {
    let request = v1::PromoteMemberRequest { node, replaces };
    Ok(client.promote_member(request).await?)
}

fn note_root(output: Output, needs_root: bool) {
    if needs_root {
        output.note(
            "too few nodes are left to sign the next trust bundle: have the root key sign it (epochctl key \
             bundle, key sign, key submit) before the newest one expires, which `epochctl key list` shows",
        );
    }
}

async fn replace(
    client: &Client,
    output: Output,
    old: NodeId,
    addresses: Addresses,
) -> Result<(), Failure> {
    let members = client.members().await?.members;
    let is_at = |member: &v1::Member| {
        let its = [&member.client, &member.peer, &member.admin];
        its == [&addresses.client, &addresses.peer, &addresses.admin]
    };
    let has_old = members.iter().any(|member| member.id == old);
    // A second call finds the node of the first. Once that runs or votes, its join token is of no more use.
    let is_started = |member: &v1::Member| {
        member.role != "learner" || has_old && !matches!(member.state.as_str(), "unheard" | "lost")
    };
    let started = members
        .iter()
        .find(|member| member.id != old && is_at(member) && is_started(member));
    let new = match started {
        Some(member) => member.id,
        None if has_old => add(client, output, addresses).await?,
        None => {
            let message = format!("there is no member {old}");
            return Err(Failure::usage(message, "see `epochctl member list`"));
        }
    };
    let bar = ProgressBar::new(0).with_style(style());
    let mut said = None;
    let answer = loop {
        // Refused until it can be done, and the refusal says why not yet.
        let why = match promote(client, new, Some(old)).await {
            Ok(answer) => break answer,
            Err(failure) if failure.reason == Reason::NotReady.as_str() => failure.message,
            Err(failure) => return Err(failure),
        };
        let answer = client.members().await?;
        let its = answer.members.iter().find(|member| member.id == new);
        bar.set_length(answer.last);
        bar.set_position(its.and_then(|its| its.matched).unwrap_or(0));
        bar.set_message(escape::line(&why));
        // Off a terminal there is no bar.
        if bar.is_hidden() && said.as_ref() != Some(&why) {
            output.note(&why);
            said = Some(why);
        }
        tokio::time::sleep(LOOK_EVERY).await;
    };
    bar.finish_and_clear();
    let done = json!({ "node": new, "replaces": old });
    output.result(&done, || {
        format!("node {new} votes in the place of node {old}, which is removed: leave it off")
    })?;
    note_root(output, answer.needs_root);
    Ok(())
}

fn style() -> ProgressStyle {
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} {msg}");
    style.unwrap_or_else(|_malformed| ProgressStyle::default_bar())
}
