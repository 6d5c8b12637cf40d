//! Usage errors, help and completion, without a cluster. `epochctl`'s own tests cover the values
//! that each flag refuses.

use anyhow::{Result, ensure};
use epoch_tests::binaries::binary;
use epoch_tests::command_line::{captured, epochd, run, run_offline};
use tokio::process::Command;

const SESSION: &str = "2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a11.42.0";

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_usage_error_exits_with_two_names_its_cause_and_repeats_no_session_id() -> Result<()> {
    // A session id without its last character is malformed, but is still a secret.
    let almost = &SESSION[..SESSION.len() - 1];
    for (line, cause) in [
        ("", "requires a subcommand"),
        ("get a\u{7f}b", "control"),
        ("revoke s --epoch 0", "--epoch"),
        ("session open --holder h", "--ttl"),
        ("session open --holder= --ttl 10s", "--holder"),
        ("acquire a b --session $ID --wait 1s", "--wait"),
        ("acquire a b --session $ID --reissue", "--reissue"),
        ("watch", "--prefix"),
        ("drill run node-restart --cluster", "and --restart-command"),
        (
            "run s --open-id 2f1c0a52-6a39-4b0e-9f56-0f4c7c1e8a12 -- true",
            "--holder",
        ),
        ("release s --epoch 1", "EPOCHCTL_SESSION"),
        ("session close", "EPOCHCTL_SESSION"),
        ("session close $ALMOST", "EPOCHCTL_SESSION"),
        ("acquire s --session $ALMOST", "EPOCHCTL_SESSION"),
        ("release s --session $ID --epoch $ID", "--epoch"),
        ("transfer s --session $ID --epoch 1 --to $ID", "hash"),
        (
            "record put s --session $ID --epoch 1 --file /nowhere/value",
            "/nowhere/value",
        ),
        (
            "verify a.b.c --jwks /nowhere/keys.json",
            "/nowhere/keys.json",
        ),
    ] {
        let output = run_offline(line.replace("$ID", SESSION).replace("$ALMOST", almost)).await?;
        output.exits(2, &[cause])?;
        let is_clean = output.stdout.is_empty() && !output.stderr.contains(almost);
        // The endpoints are in the environment, so no message may report them as missing.
        let blames_endpoints = !line.is_empty() && output.stderr.contains("--endpoints");
        ensure!(is_clean && !blames_endpoints, "{line}: {output:?}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn help_and_completion_need_no_cluster_and_a_call_exits_with_six() -> Result<()> {
    for line in [
        "--help",
        "completion bash",
        "completion zsh",
        "completion fish",
    ] {
        let output = run_offline(line).await?;
        ensure!(
            output.code == Some(0) && output.stdout.contains("acquire"),
            "{output:?}"
        );
    }
    let output = run_offline("get s --deadline 200ms").await?;
    ensure!(
        output.code == Some(6) && output.stdout.is_empty(),
        "{output:?}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn epochd_names_what_is_wrong_with_its_command_line() -> Result<()> {
    let empty = tempfile::tempdir()?;
    for (line, cause) in [
        ("serve --data-dir .", "init"),
        ("serve", "data-dir"),
        ("serve --config /nowhere.toml", "/nowhere.toml"),
        ("init --out . --nodes 0", "node"),
        ("--log !! serve --data-dir .", "filter"),
    ] {
        let output = run(epochd(line.split(' '))?.current_dir(&empty)).await?;
        let names_it = output.stderr.contains(cause) && output.stdout.is_empty();
        ensure!(
            matches!(output.code, Some(1 | 2)) && names_it,
            "{line}: {output:?}"
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_secret_in_place_of_its_files_name_is_not_printed() -> Result<()> {
    let folder = tempfile::tempdir()?;
    std::fs::write(folder.path().join("cert"), "")?;
    let token = "epochd_SECRETzMW4Akgn_11fasZzPCuhLx66QZU4egXEtJw9lM";
    let pem = "-----BEGIN PRIVATE KEY-----\nSECRET/AQA\n-----END PRIVATE KEY-----";
    let root = r#"{"format":1,"private_key":"SECRET"}"#;
    for (line, secret, cause) in [
        (
            "epochctl status --token-file $",
            token,
            "looks like a secret",
        ),
        ("epochctl status $", token, "<a secret>"),
        ("epochctl status --endpoints $", token, "<a secret>"),
        ("epochctl run s --wait=$ -- true", token, "<a secret>"),
        ("epochctl status --cert cert --key $", pem, "<a secret>"),
        (
            "epochctl status --cert cert --key=$",
            pem,
            "looks like a secret",
        ),
        ("epochctl key pin --root $", root, "looks like a secret"),
        (
            "epochctl proof --holder-key=$ --method PUT --url http://a/ --certificate c",
            pem,
            "looks like a secret",
        ),
        ("epochd serve --tls-key $", pem, "the file's name"),
        (
            "epochd init --out . --peer-ca-cert cert --peer-ca-key=$",
            pem,
            "looks like a secret",
        ),
        (
            "epochd serve --data-dir d --ticket-file $",
            token,
            "looks like a secret",
        ),
        ("epoch-gateway --tls-key $", pem, "the file's name"),
    ] {
        let mut words = line.split(' ').map(|word| word.replace('$', secret));
        let mut command = Command::new(binary(&words.next().unwrap_or_default())?);
        let output = run(captured(command.args(words).current_dir(&folder))).await?;
        let is_refused = matches!(output.code, Some(1 | 2)) && output.stderr.contains(cause);
        ensure!(
            is_refused && !output.stderr.contains("SECRET"),
            "{line}: {output:?}"
        );
    }
    for (program, command, variable) in [
        ("epochctl", "status", "EPOCHCTL_TOKEN_FILE"),
        ("epochctl", "status", "EPOCHCTL_KEY"),
        ("epochd", "serve", "EPOCHD_TICKET_FILE"),
        ("epochd", "serve", "EPOCHD_TLS_KEY"),
    ] {
        let mut help = Command::new(binary(program)?);
        let help = run(captured(
            help.args([command, "--help"]).env(variable, token),
        ))
        .await?;
        ensure!(help.stdout.contains(variable) && !help.stdout.contains("SECRET"));
    }
    Ok(())
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn each_programs_version_names_the_commit_of_its_checkout() -> Result<()> {
    let git = std::path::Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.git"));
    for program in ["epochd", "epochctl", "epoch-gateway"] {
        let output = run(captured(Command::new(binary(program)?).arg("--version"))).await?;
        let words: Vec<_> = output.stdout.split_whitespace().collect();
        ensure!(
            words.starts_with(&[program, env!("CARGO_PKG_VERSION")]),
            "{output:?}"
        );
        let commit = words.get(2).map(|word| word.trim_matches(['(', ')']));
        let is_commit = commit.is_some_and(|commit| u64::from_str_radix(commit, 16).is_ok());
        let is_checkout = git.exists() && !git.join("reftable").exists();
        ensure!(is_commit == is_checkout, "{output:?}");
    }
    Ok(())
}
