//! Ordinary input to `epochctl`.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::binary;
use epoch_tests::cluster::{number, text};
use epoch_tests::command_line::{epochd, run, run_epochctl, run_offline};
use epoch_tests::shell::Shell;
use tokio::process::Command;

use super::{save_as_an_editor, save_as_powershell};

#[tokio::test]
#[ignore = "needs tools (python): run scripts/test all"]
async fn every_duration_flag_refuses_a_capital_m() -> Result<()> {
    for line in [
        "permission token add app --label t --out - --ttl 5M",
        "session open --holder h --ttl 5M",
        "session open --holder h --ttl 5m --stall-limit 5M",
        "session keepalive --every 5M",
        "acquire a --wait 5M",
        "acquire a --lock-delay 5M",
        "run a --holder h --ttl 5m --grace 5M -- true",
        "statement make clock --root root.json --for 5M",
        "statement make max-future --root root.json --for 5m --ahead 5M",
        "status --deadline 5M",
    ] {
        run_offline(line).await?.exits(2, &["m for minutes"])?;
    }
    let folder = tempfile::tempdir()?;
    for flag in ["--bundle-lifetime", "--key-max-age"] {
        let mut init = epochd(["init", "--out", "cluster", flag, "5M"])?;
        let output = run(init.current_dir(&folder)).await?;
        output.exits(2, &["m for minutes"])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs tools (python): run scripts/test all"]
async fn text_variables_files_and_times_are_taken_as_people_write_them() -> Result<()> {
    let mut shell = Shell::with_nodes(1).await?;
    control_characters_reach_a_terminal_escaped(&shell).await?;
    spaces_and_empty_variables_are_ignored(&shell).await?;
    verify_takes_edited_files_and_time_offsets(&shell).await?;
    // This part runs last, because it closes the cluster to anonymous callers.
    a_token_has_an_end_date_and_survives_an_editor(&shell).await?;
    shell.cluster.unharmed()
}

async fn control_characters_reach_a_terminal_escaped(shell: &Shell) -> Result<()> {
    const TEXT: &str = "a\u{1b}[2J\u{9b}\r\nepoch 7";
    const SCOPE: &str = "note\u{202e}";
    let session = shell.session("holder\u{202e}").await?;
    let acquire = ["acquire", SCOPE, "--session", &session, "--metadata", TEXT];
    let epoch = &shell.json(acquire).await?["epoch"];
    let put = format!("record put {SCOPE} --session {session} --epoch {epoch}");
    run(shell.command(put)?.arg(TEXT)).await?.exits(0, &[])?;
    let is_raw = |text: &str| text.contains(['\u{1b}', '\u{9b}', '\u{202e}']);
    for output in [
        shell.run(["get", SCOPE]).await?,
        shell.run(["get", SCOPE, "-o", "json"]).await?,
        shell.run(["session", "get", &session]).await?,
        shell.run("list").await?,
        shell.run(["get", TEXT]).await?,
    ] {
        ensure!(
            !is_raw(&output.stdout) && !is_raw(&output.stderr),
            "{output:?}"
        );
    }
    let table = shell.table(["get", SCOPE]).await?;
    ensure!(table.contains(r"a\u{1b}[2J\u{9b}\r\nepoch 7"), "{table}");
    assert_eq!(shell.json(["get", SCOPE]).await?["metadata"], TEXT);

    // A record's value reaches a pipe unchanged.
    assert_eq!(shell.table(["record", "get", SCOPE]).await?, TEXT);
    let mut on_terminal = Command::new("python3");
    on_terminal
        .args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])"])
        .arg(binary("epochctl")?)
        .args(["record", "get", SCOPE])
        .env("EPOCHCTL_ENDPOINTS", shell.cluster.endpoints());
    let shown = run(&mut on_terminal).await?.stdout;
    ensure!(
        shown.contains(r"a\u{1b}[2J") && !is_raw(&shown),
        "{shown:?}"
    );
    Ok(())
}

async fn spaces_and_empty_variables_are_ignored(shell: &Shell) -> Result<()> {
    let mut status = shell.command("status")?;
    let spaced = format!(" {0}, {0},\n", shell.cluster.endpoints());
    let empty = ["OUTPUT", "CA", "CERT", "KEY", "TOKEN_FILE"];
    status.envs(empty.map(|name| (format!("EPOCHCTL_{name}"), "")));
    run(status.env("EPOCHCTL_ENDPOINTS", spaced))
        .await?
        .exits(0, &[])?;
    // This command parses the endpoints but calls none of them.
    run_epochctl("", &["completion", "bash"])
        .await?
        .exits(0, &[])?;
    // An empty open id is refused. If it counted as unset, a restarted worker would not get its
    // scope back.
    let mut worker = shell.command("run a --holder h --ttl 10s -- true")?;
    run(worker.env("EPOCHCTL_OPEN_ID", ""))
        .await?
        .exits(2, &["UUID"])?;

    let session = format!("{}\r\n", shell.session("h").await?);
    let acquire = ["acquire", "a", "--session", &session, "--wait", "412us"];
    shell.json(acquire).await.map(drop)
}

async fn verify_takes_edited_files_and_time_offsets(shell: &Shell) -> Result<()> {
    let acquire = format!("acquire b --session {}", shell.session("h").await?);
    let (grant, folder) = (shell.json(acquire).await?, shell.cluster.path());
    fs::write(folder.join("certificate"), text(&grant, "certificate")?)?;
    fs::write(folder.join("chain"), shell.table("key bundle").await?)?;
    for name in ["certificate", "chain", "root-key.json"] {
        save_as_powershell(&folder.join(name))?;
    }
    fs::write(folder.join("cut"), b"\xff\xfe{\0}")?;
    let cut = shell.run("key pin --root cut").await?;
    cut.exits(2, &["UTF-16", "save it as UTF-8"])?;
    let pin = shell.table("key pin --root root-key.json").await?;
    ensure!(pin.ends_with('\n'));

    // A certificate is valid for 12 hours. This time is within those hours only if its UTC offset
    // is applied.
    let granted = UNIX_EPOCH + Duration::from_millis(number(&grant, "epoch")? >> 10);
    let later = humantime::format_rfc3339_millis(granted + Duration::from_mins(12 * 60 + 30));
    for (offset, code) in [("+01:00", 0), ("Z", 1)] {
        let now = later.to_string().replace('Z', offset);
        let mut verify =
            shell.command(format!("verify @certificate --bundle chain --now {now}"))?;
        run(verify.args(["--pin", &pin])).await?.exits(code, &[])?;
    }
    let without_chain = format!(
        "verify {} --pin {pin} --deadline 200ms",
        text(&grant, "certificate")?
    );
    let advice = ["offline", "epochctl key bundle", "--bundle"];
    run_offline(without_chain).await?.exits(6, &advice)
}

async fn a_token_has_an_end_date_and_survives_an_editor(shell: &Shell) -> Result<()> {
    let before = SystemTime::now() - Duration::from_millis(1);
    let added = shell
        .table("permission token add app --label t --ttl 5m --out brief")
        .await?;
    let date = added
        .split(' ')
        .find_map(|word| humantime::parse_rfc3339(word).ok());
    let created = date.context("no date")? - Duration::from_secs(300);
    ensure!((before..=SystemTime::now()).contains(&created), "{added}");

    let printed = shell
        .run("permission token add ops --label t --out -")
        .await?;
    printed.exits(0, &["does not expire"])?;
    let file = shell.cluster.path().join("token");
    fs::write(&file, printed.stdout)?;
    save_as_an_editor(&file)?;
    shell
        .table([
            "permission",
            "grant",
            "ops",
            "--all",
            "--verbs",
            "operate, read",
        ])
        .await?;
    assert_eq!(shell.json("get a --token-file token").await?["held"], true);
    shell
        .run("status --token-file missing")
        .await?
        .exits(2, &["--token-file"])
}
