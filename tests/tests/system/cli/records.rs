//! `epochctl record`.

use std::fs::{self, File};

use anyhow::{Result, ensure};
use epoch_tests::command_line::Subprocess;
use epoch_tests::shell::Shell;

#[tokio::test(flavor = "multi_thread")]
async fn a_record_is_put_read_and_deleted_by_its_holder_only() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    let session = shell.session("a").await?;
    let held = shell.acquire("s", &session).await?;
    let (get, put) = ("record get s", |rest| format!("record put s {held} {rest}"));
    let none = shell.run(get).await?;
    none.exits(0, &["no record"])?;
    assert_eq!(none.stdout, "");

    let written = shell.json(put("one --intent first")).await?;
    let record = shell.json(get).await?;
    ensure!(
        record["value"] == "b25l" && record["revision"] == written["revision"],
        "{record}"
    );
    assert_eq!(
        shell.json(put("one --intent first")).await?["replayed"],
        true
    );
    shell
        .fails(put("two --intent first"), 1, "INTENT_REUSED")
        .await?;
    shell
        .fails(put("two --expected-revision 0"), 1, "REVISION_MISMATCH")
        .await?;

    let file = shell.cluster.path().join("value");
    fs::write(&file, "from stdin\n")?;
    let from_stdin = Subprocess::spawn(shell.command(put("-"))?.stdin(File::open(&file)?))?;
    from_stdin.output().await?.exits(0, &[])?;
    assert_eq!(shell.table(get).await?, "from stdin\n");
    fs::write(&file, [0, 1])?;
    shell.json(put("--file value")).await?;
    fs::write(&file, [b'x'; 4_097])?;
    shell
        .fails(put("--file value"), 1, "INVALID_ARGUMENT")
        .await?;

    // The record outlives its writer's grant.
    shell.json("revoke s").await?;
    shell.fails(put("late"), 4, "EPOCH_SUPERSEDED").await?;
    shell
        .fails(format!("record delete s {held}"), 4, "EPOCH_SUPERSEDED")
        .await?;
    assert_eq!(shell.table(get).await?, "\0\u{1}");

    let delete = &*format!("record delete s {}", shell.acquire("s", &session).await?);
    for deleted in [true, false] {
        assert_eq!(shell.json(delete).await?["deleted"], deleted);
    }
    let record = shell.json(get).await?;
    ensure!(
        record.get("value").is_none() && record["revision"] == 0,
        "{record}"
    );
    shell.cluster.unharmed()
}
