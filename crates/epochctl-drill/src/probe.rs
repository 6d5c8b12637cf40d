//! The drill `resource`: it questions a user's resource through the user's commands.
//!
//! It judges the resource and not the cluster. So it adds no load, disturbs no node, and needs no
//! lock. Each question has a file in `probe/`.
//!
//! Invariant: a question passes only if each of its checks that applies has passed. A check that
//! cannot find out says what it needs, and the drill's verdict is then partial.

mod checked;
mod commands;
mod examiner;
mod forgery;
mod holder;
mod instances;
mod late_write;
mod order;
mod origin;
mod races;
mod restore;
mod rightful;
mod shell;
mod stored;

use anyhow::Result;
use epoch_lab::Question;

use self::checked::Miss;
pub(crate) use self::examiner::Examiner;
use crate::own::OwnCluster;
use crate::settings::Settings;

/// Asks all questions. `own` is the examiner's cluster, if the drill has started it.
pub(crate) async fn ask_all(
    examiner: &mut Examiner<'_>,
    own: Option<&mut OwnCluster>,
    settings: &Settings,
) -> Result<()> {
    let backup = match own {
        Some(_) => Some(restore::Backup::save(examiner).await?),
        None => None,
    };
    if !rightful::first_write(examiner).await? || !rightful::separate_scopes(examiner).await? {
        return Ok(());
    }
    // Later checks use the mistakes that earlier ones have found, so the order matters.
    rightful::repeated_writes(examiner).await?;
    Box::pin(late_write::ask(examiner, own.as_deref())).await?;
    rightful::neighbours_and_scopes(examiner, own.as_deref()).await?;
    let spread = stored::second_instance(examiner).await?;
    let earlier = stored::Earlier::prepare(examiner).await;
    origin::ask(examiner, own.as_deref()).await?;
    Box::pin(races::ask(examiner, &spread, settings)).await?;
    earlier.ask(examiner).await?;
    let is_up = stored::restart(examiner).await?;
    let miss = match own.zip(backup) {
        Some((own, backup)) if is_up => return restore::ask(examiner, own, &backup).await,
        Some(_) => Miss::Untested("this needs a service that the drill can restart".to_owned()),
        None => Miss::needs_own_cluster(),
    };
    examiner
        .note(Question::Restore, restore::WHAT, Err(miss))
        .map(drop)
}
