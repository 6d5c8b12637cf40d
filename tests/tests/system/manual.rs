//! This file tests the README and the manual. Their commands must run as printed, and their code
//! must come from files that are tested.

mod assurance;
mod code_map;
mod fencing;
pub(crate) mod links;
mod page;
mod rehearsal;
mod rust;
mod terminal;

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use self::page::{ManualPage, README};
use self::terminal::{PageFolder, run_page};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
pub(crate) const EXAMPLES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../crates/epochd/docs/examples"
);

macro_rules! pages {
    ($($(#[$attribute:meta])* $test:ident: $page:tt in $folder:ident;)*) => {
        pub(super) const RUN_PAGES: &[&str] = &[$($page,)*];

        $(#[tokio::test]
        $(#[$attribute])*
        async fn $test() -> Result<()> {
            run_page(&ManualPage::named($page)?, PageFolder::$folder).await
        })*
    };
}

pages! {
    the_readme_runs_as_printed: README in Empty;
    the_quickstart_runs_as_printed: "start/quickstart.md" in Empty;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_http_page_runs_as_printed: "workers/http.md" in Checkout;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_run_page_runs_as_printed: "workers/run.md" in Checkout;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_history_page_runs_as_printed: "operate/history.md" in Checkout;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_patterns_run_as_printed: "workers/patterns.md" in Checkout;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_certificates_page_runs_as_printed: "resources/certificates.md" in Checkout;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_fencing_page_runs_as_printed: "resources/fencing.md" in Python;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_postgres_page_runs_as_printed: "resources/postgres.md" in Database;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_postgres_reference_runs_as_printed: "reference/postgres.md" in Database;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_gateway_page_runs_as_printed: "resources/gateway.md" in Python;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_tools_page_runs_as_printed: "resources/tools.md" in Python;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_git_page_runs_as_printed: "resources/git.md" in Checkout;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_objects_page_runs_as_printed: "resources/objects.md" in Checkout;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_trust_page_runs_as_printed: "operate/trust.md" in Checkout;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_audit_page_runs_as_printed: "operate/audit.md" in Checkout;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_health_page_runs_as_printed: "operate/ui.md" in Checkout;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_deployment_page_runs_as_printed: "operate/deploy.md" in Empty;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_folders_page_runs_as_printed: "operate/folders.md" in Empty;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_upgrade_page_runs_as_printed: "operate/upgrade.md" in Checkout;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_tls_page_runs_as_printed: "operate/tls.md" in Empty;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_permissions_page_runs_as_printed: "operate/permissions.md" in Empty;
    #[ignore = "needs tools (shell): run scripts/test all"]
    the_drills_page_runs_as_printed: "operate/drills.md" in Checkout;
    #[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
    the_runbook_runs_as_printed: "operate/runbook.md" in Rehearsal;
}

#[tokio::test]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_command_that_fails_and_an_output_that_differs_are_caught() -> Result<()> {
    let check = async |text: &str| {
        run_page(&ManualPage::parse("planted.md", text), PageFolder::Empty).await
    };
    check("```sh\necho a 1 b\n```\n```text\na … b\n```").await?;
    for planted in [
        "```sh\ncat missing | cat\necho\n```",
        "```sh\necho a\n```\n```text\nb\n```",
    ] {
        ensure!(check(planted).await.is_err(), "{planted}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
async fn cron_once_keeps_its_scope_over_a_signal_and_refuses_a_bad_time() -> Result<()> {
    const PAGE: &str = r#"```sh
once=crates/epochd/docs/examples/cron-once
$once a 100 || echo "no command: $?"
$once a 1798228920000 true || echo "milliseconds: $?"
bash -c 'exec "$0" a 100 sh -c "kill $$; epochctl get a"' $once
$once a 100 false
export EPOCHCTL_SESSION=$(epochctl session open --holder h --ttl 1m -o json | jq -r .session_id)
epochctl record put a 'BASH_VERSINFO[$(touch ran)0]' --epoch $(epochctl acquire a -o json | jq .epoch)
epochctl session close
$once a 200 true || echo "other text: $?"
test ! -e ran
```
```text
no command: 2
milliseconds: 2
holder …
a has already run for 100
other text: 2
```"#;
    run_page(&ManualPage::parse("cron-once", PAGE), PageFolder::Checkout).await
}

#[tokio::test]
#[ignore = "needs tools (shell, python, postgres): run scripts/test all"]
async fn cron_once_stops_a_job_whose_lease_is_lost_and_records_only_a_success() -> Result<()> {
    const PAGE: &str = r#"```sh
once=crates/epochd/docs/examples/cron-once
$once a 100 sh -c 'epochctl revoke a --epoch $EPOCH >/dev/null; sleep 60; touch went-on' || echo "lost: $?"
test ! -e went-on
$once a 100 sh -c 'exit 7' || echo "failed: $?"
$once a 200 echo ran for 200
$once a 100 false
echo "record: $(epochctl record get a), held: $(epochctl get a -o json | jq .held)"
```
```text
lost: 124
failed: 7
ran for 200
a has already run for 100
record: 200, held: false
```"#;
    run_page(&ManualPage::parse("cron-once", PAGE), PageFolder::Checkout).await
}

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn only_builds_and_measurements_are_left_out() -> Result<()> {
    let run_pages = [RUN_PAGES, slow::RUN_PAGES].concat();
    for page in ManualPage::all()? {
        let has_commands = page.blocks("sh").next().is_some();
        assert_eq!(
            has_commands,
            run_pages.contains(&page.name.as_str()),
            "{}",
            page.name
        );
        for line in page.blocks("sh slow").flat_map(str::lines) {
            let program = line.split(' ').next().unwrap_or_default();
            let is_script =
                program.starts_with("scripts/") && Path::new(ROOT).join(program).is_file();
            let is_build = ["cargo", "install"].contains(&program);
            ensure!(
                is_script || is_build || program.starts_with("target/dist/"),
                "{}: {line}",
                page.name
            );
        }
    }
    Ok(())
}

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn code_on_a_page_is_taken_from_a_file_that_is_tested() -> Result<()> {
    let mut sources = String::new();
    let mut paths: Vec<PathBuf> = vec![
        EXAMPLES.into(),
        format!("{}/test", crate::typescript::PACKAGE).into(),
        format!("{ROOT}/tests/interop").into(),
        format!("{ROOT}/tests/src").into(),
    ];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                paths.push(entry?.path());
            }
        } else {
            sources += &fs::read_to_string(path).unwrap_or_default();
        }
    }
    let squeezed = |code: &str| code.split_whitespace().collect::<String>();
    let sources = squeezed(&sources);
    // Adapt the sources to the pages' notation: the pages write `:scope` where psycopg needs
    // `%(scope)s`. They also show BEGIN and COMMIT, which the drivers send by themselves.
    let sql = sources.replace("%(", ":").replace(")s", "") + "BEGINCOMMIT";
    for page in ManualPage::all()? {
        for code in ["python", "js", "ts", "rust"]
            .iter()
            .flat_map(|kind| page.blocks(kind))
        {
            ensure!(sources.contains(&squeezed(code)), "{}: {code}", page.name);
        }
        let lines = page.blocks("sql").flat_map(str::lines);
        let code: String = lines.filter_map(|line| line.split("--").next()).collect();
        for statement in code.split(';') {
            ensure!(
                sql.contains(&squeezed(statement)),
                "{}: {statement}",
                page.name
            );
        }
    }
    Ok(())
}

#[test]
fn the_readme_is_short_and_the_manuals_index_lists_every_page() -> Result<()> {
    let readme = ManualPage::named(README)?;
    ensure!(readme.text.len() <= 6_000, "{} bytes", readme.text.len());
    let index = ManualPage::named("README.md")?;
    for page in ManualPage::all()? {
        let is_listed = index.text.contains(&format!("]({})", page.name));
        ensure!(is_listed || page.name == index.name, "{}", page.name);
    }
    Ok(())
}

mod slow {
    use super::*;

    pages! {
        #[ignore = "needs tools (shell): run scripts/test long"]
        the_addresses_page_runs_as_printed: "operate/addresses.md" in Empty;
        #[ignore = "needs tools (shell): run scripts/test long"]
        the_resource_drills_page_runs_as_printed: "resources/drill.md" in Empty;
        #[ignore = "needs tools (shell, python, postgres): run scripts/test long"]
        the_root_key_page_shuts_the_old_key_out: "operate/root-key.md" in RootKey;
        #[ignore = "needs tools (shell, python, postgres, last-release): run scripts/test long"]
        the_root_key_page_serves_a_cluster_of_the_last_release: "operate/root-key.md" in ReleasedRootKey;
    }
}

mod optimised {
    use super::*;

    #[tokio::test]
    #[ignore = "needs release builds and tools (shell, last-release): run scripts/test long"]
    async fn the_addresses_page_grows_a_node_of_the_last_release() -> Result<()> {
        let release = epoch_tests::binaries::last_release()?;
        let text = ManualPage::named("operate/addresses.md")?.text;
        // The release's clusters are open without that flag.
        let mut text = text.replacen("init --open ", "init ", 1);
        for command in ["init", "serve"] {
            let first = format!("\nepochd {command} ");
            ensure!(text.contains(&first));
            text = text.replacen(&first, &format!("\n{release:?} {command} "), 1);
        }
        run_page(&ManualPage::parse("released", &text), PageFolder::Empty).await
    }
}
