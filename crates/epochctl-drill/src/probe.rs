//! The drill `resource`: it questions a user's resource through the user's commands.
//!
//! It judges the resource and not the cluster. So it adds no load, disturbs no node, and needs no
//! lock. Each question has a file in `probe/`.

mod commands;
mod examiner;
mod forgery;
mod holder;
mod late_write;
mod origin;
mod races;
mod restore;
mod rightful;
mod shell;

use anyhow::Result;
use epoch_lab::Question;

pub use self::commands::UserResource;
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
    if !rightful::first_write(examiner).await? {
        return Ok(());
    }
    // Later checks use the mistakes that earlier ones have found, so the order matters.
    rightful::repeated_writes(examiner).await?;
    late_write::ask(examiner).await?;
    rightful::neighbours_and_scopes(examiner).await?;
    origin::ask(examiner, own.as_deref()).await?;
    races::ask(examiner, settings).await?;
    match own.zip(backup) {
        Some((own, backup)) => restore::ask(examiner, own, &backup).await?,
        None => {
            let why = "the drill restores only a private cluster: run it without --cluster";
            examiner.skip(Question::Restore, restore::WHAT, why);
        }
    }
    Ok(())
}
