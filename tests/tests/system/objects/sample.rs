//! This file tests that a stored folder and a stored git repository still work. Both were written
//! by the first version with format 3.
//!
//! `tests/samples/fences-3.tar.gz` has a folder (`store`), what `object list` printed for it, and a
//! guarded repository (`origin.git`) whose hook is left out, because it names a path. The folder
//! and the repository each had two writes, the second with the intent `publish`. The archive also
//! has a backup of the cluster that issued the grant, whose root key and token are in
//! `format-3.tar.gz`.

use std::fs;

use anyhow::Result;
use epoch_tests::cluster::Cluster;
use epoch_tests::git_server::GIT_ENV;
use epoch_tests::shell::Shell;
use serde_json::{Value, json};
use tokio::process::Command;

use super::site::ObjectSite;
use crate::writers::{Writer, succeeds};

const ARCHIVE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/samples/fences-3.tar.gz");
const SCOPE: &str = "reports/Sample 1";

#[tokio::test]
#[ignore = "needs tools (shell): run scripts/test all"]
async fn a_stored_folder_and_repository_keep_their_fences_intents_and_trust() -> Result<()> {
    let site = ObjectSite::folder()?;
    let folder = site.folder.path();
    let unpack =
        r#"tar -xzf "$0" --no-same-owner --strip-components=1 && git clone origin.git work"#;
    succeeds(
        Command::new("sh")
            .args(["-c", unpack, ARCHIVE])
            .current_dir(folder)
            .envs(GIT_ENV),
    )
    .await?;
    let mut stored = Cluster::stored("format-3")?;
    let mut restored = stored.restored(&folder.join("last.backup"), 0)?;
    let token = stored.path().join("operator.token");
    restored.call_as(fs::read_to_string(&token)?.trim_end());
    let mut shell = Shell::start(restored).await?;
    let b = Writer::take(&shell, "operator/b", SCOPE, "10m").await?;
    let epochctl = async |mut command: Command| {
        command.env("EPOCHCTL_TOKEN_FILE", &token).envs(GIT_ENV);
        succeeds(command.current_dir(folder.join("work")))
            .await?
            .json()
    };
    let object = async |args| epochctl(site.command(&b, args)?).await;
    let git = async |args| epochctl(b.command(args)?).await;
    let replayed = json!({"revision": 2, "replayed": true});

    let listed: Value = serde_json::from_slice(&fs::read(folder.join("list.json"))?)?;
    // List without the grant, because the grant's barrier would change the fence.
    let mut list = site.reader("list")?;
    list.args(["--scope", SCOPE]);
    assert_eq!(epochctl(list).await?, listed);
    assert_eq!(object("sweep --grace 0s").await?["removed"], 1);
    object("get manifest copy").await?;
    assert_eq!(fs::read(folder.join("work/copy"))?, b"second");
    assert_eq!(
        object("put manifest copy --intent publish").await?,
        replayed
    );
    assert_eq!(object("delete manifest").await?["revision"], 3);

    assert_eq!(
        git("guard git ../origin.git").await?["branches"],
        json!({"main": SCOPE})
    );
    assert_eq!(git("git convert ../origin.git").await?["converted"], 1);
    assert_eq!(
        git("git push origin main --intent publish").await?,
        replayed
    );
    assert_eq!(git("git push origin +main~:main").await?["revision"], 3);
    stored.unharmed().and(shell.cluster.unharmed())
}
