//! To `epochctl`.

use std::fs;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use epoch_tests::binaries::binary;
use epoch_tests::cluster::{number, text};
use epoch_tests::command_line::{epochctl, epochd, run, run_epochctl};
use epoch_tests::shell::Shell;
use tokio::process::Command;

const NOBODY: &str = "127.0.0.1:1";

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

#[tokio::test(flavor = "multi_thread")]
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
        run_epochctl(NOBODY, &words(line))
            .await?
            .says(2, &["write m for minutes"])?;
    }
    let folder = tempfile::tempdir()?;
    for flag in ["--bundle-lifetime", "--key-max-age"] {
        let mut init = epochd(["init", "--out", "cluster", flag, "5M"])?;
        run(init.current_dir(&folder))
            .await?
            .says(2, &["write m for minutes"])?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_token_comes_with_its_end_date() -> Result<()> {
    let mut shell = Shell::new().await?;
    let file = shell.cluster.path().join("token");
    let add = format!(
        "permission token add app --label t --ttl 5m --out {}",
        file.display()
    );
    let before = SystemTime::now();
    let said = shell.table(&words(&add)).await?;
    let (_, date) = said.split_once("expires at ").context("no date")?;
    let made = humantime::parse_rfc3339(words(date)[0])? - Duration::from_secs(300);
    ensure!(
        (before - Duration::from_millis(1)..=SystemTime::now()).contains(&made),
        "{said}"
    );
    let printed = shell
        .run(&words("permission token add app --label u --out -"))
        .await?;
    printed.says(0, &["does not expire"])?;
    assert_eq!(printed.stdout.lines().count(), 1);
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn users_text_reaches_a_terminal_escaped_and_a_pipe_as_it_is() -> Result<()> {
    const TEXT: &str = "a\u{1b}[2J\u{9b}\r\nepoch 7";
    const SCOPE: &str = "note\u{202e}";
    let mut shell = Shell::new().await?;
    let session = shell.session("holder\u{202e}").await?;
    let acquire = ["acquire", SCOPE, "--session", &session, "--metadata", TEXT];
    let epoch = number(&shell.json(&acquire).await?, "epoch")?.to_string();
    let put = [
        "record",
        "put",
        SCOPE,
        TEXT,
        "--session",
        &session,
        "--epoch",
        &epoch,
    ];
    shell.table(&put).await?;
    let is_raw = |said: &str| said.contains(['\u{1b}', '\u{9b}', '\u{202e}']);
    for args in [
        &["get", SCOPE][..],
        &["get", SCOPE, "-o", "json"],
        &["session", "get", &session],
        &["list"],
        &["get", TEXT],
    ] {
        let ran = shell.run(args).await?;
        ensure!(!is_raw(&ran.stdout) && !is_raw(&ran.stderr), "{ran:?}");
    }
    let shown = shell.table(&["get", SCOPE]).await?;
    ensure!(shown.contains(r"a\u{1b}[2J\u{9b}\r\nepoch 7"), "{shown}");
    assert_eq!(shell.json(&["get", SCOPE]).await?["metadata"], TEXT);

    assert_eq!(shell.table(&["record", "get", SCOPE]).await?, TEXT);
    let mut on_terminal = Command::new("python3");
    on_terminal
        .args(["-c", "import pty, sys; pty.spawn(sys.argv[1:])"])
        .arg(binary("epochctl")?)
        .args([
            "--endpoints",
            &shell.cluster.endpoints(),
            "record",
            "get",
            SCOPE,
        ]);
    let shown = run(&mut on_terminal).await?.stdout;
    ensure!(
        shown.contains(r"a\u{1b}[2J") && !is_raw(&shown),
        "{shown:?}"
    );
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_may_have_spaces_and_empty_variables_are_unset() -> Result<()> {
    let mut shell = Shell::new().await?;
    let spaced = format!(" {},\n", shell.cluster.endpoints().replace(',', ", "));
    let mut status = epochctl(&spaced, ["status"])?;
    for name in ["OUTPUT", "CA", "CERT", "KEY", "TOKEN_FILE"] {
        status.env(format!("EPOCHCTL_{name}"), "");
    }
    run(&mut status).await?.says(0, &[])?;
    // A token file that is missing ends it after the arguments are read, and before anything is dialled.
    let unset = run_epochctl("", &["status", "--token-file", "/nowhere/token"]).await?;
    unset.says(2, &["check --token-file"])?;
    let mut worker = epochctl(NOBODY, words("run a --holder h --ttl 10s -- true"))?;
    run(worker.env("EPOCHCTL_OPEN_ID", ""))
        .await?
        .says(2, &["UUID"])?;

    let session = format!("{}\r\n", shell.session("h").await?);
    shell
        .json(&["acquire", "a", "--session", &session, "--wait", "412us"])
        .await?;
    let file = shell.cluster.path().join("token").display().to_string();
    shell
        .table(&[
            "permission",
            "token",
            "add",
            "ops",
            "--label",
            "t",
            "--out",
            &file,
        ])
        .await?;
    shell
        .table(&[
            "permission",
            "grant",
            "ops",
            "--all",
            "--verbs",
            "operate, read",
        ])
        .await?;
    fs::write(
        &file,
        format!("\u{feff}{}\r\n", fs::read_to_string(&file)?.trim()),
    )?;
    assert_eq!(
        shell.json(&["get", "a", "--token-file", &file]).await?["held"],
        true
    );
    shell.cluster.unharmed()
}

#[tokio::test(flavor = "multi_thread")]
async fn verify_takes_files_as_editors_save_them_and_times_with_an_offset() -> Result<()> {
    let mut shell = Shell::new().await?;
    let session = shell.session("h").await?;
    let grant = shell.json(&["acquire", "a", "--session", &session]).await?;
    let saved = |name: &str, content: &str| {
        let path = shell.cluster.path().join(name);
        fs::write(
            &path,
            format!("\u{feff}{}\r\n", content.trim().replace('\n', "\r\n")),
        )?;
        anyhow::Ok(path.display().to_string())
    };
    let certificate = format!("@{}", saved("certificate", text(&grant, "certificate")?)?);
    let chain = saved("chain", &shell.table(&["key", "bundle"]).await?)?;
    let root = saved(
        "root",
        &fs::read_to_string(shell.cluster.path().join("root-key.json"))?,
    )?;
    let pin = shell.table(&["key", "pin", "--root", &root]).await?;
    ensure!(pin.ends_with('\n'));

    // A certificate lives for 12 hours: this time is within them only if the offset is taken off.
    let granted = UNIX_EPOCH + Duration::from_millis(number(&grant, "epoch")? >> 10);
    let later =
        humantime::format_rfc3339_millis(granted + Duration::from_mins(12 * 60 + 30)).to_string();
    for (offset, code) in [("+01:00", 0), ("Z", 1)] {
        let now = later.replace('Z', offset);
        let verify = [
            "verify",
            &certificate,
            "--pin",
            &pin,
            "--bundle",
            &chain,
            "--now",
            &now,
        ];
        run_epochctl(NOBODY, &verify).await?.says(code, &[])?;
    }
    let online = ["verify", &certificate, "--pin", &pin, "--deadline", "200ms"];
    let advice = [
        "offline",
        "epochctl key bundle > chain.json",
        "--bundle chain.json",
    ];
    run_epochctl(NOBODY, &online).await?.says(6, &advice)?;
    shell.cluster.unharmed()
}
