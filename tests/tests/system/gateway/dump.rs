//! This file tests the ledger in `tests/samples/guard-21.sql.gz`, which the gateway of version 0.2.0
//! wrote. Each of its calls is a POST of `hello` in the scope `mail/1`.

use anyhow::{Context as _, Result, ensure};
use epoch_tests::command_line::Arguments as _;

use super::answer::{Call as _, IN_DOUBT};
use super::site::Site;
use crate::postgres::dumps::dump;

const SETTINGS: &str = "upstream_name = 'mail'\nscope = 'mail/1'\nwait = '0s'\n";
const GUESSED_ID: &str = "task:026ab639c21df8aa80e5789370a9db1b:post:0123456789abcdef:1";

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_released_ledger_replays_its_answers_and_keeps_its_doubt() -> Result<()> {
    let mut site = Site::postgres().await?;
    let postgres = site.postgres.as_ref().context("no PostgreSQL")?;
    postgres.sql("postgres", "CREATE DATABASE old").await?;
    // The stored incarnation must precede this cluster's, whatever the clock says.
    let dump = dump(21)?.replace("01a2f65c-aa06", "00000000-0001");
    postgres.sql("old", &dump).await?;
    let (url, pin) = (postgres.url("test", "old"), site.cluster.pin()?);
    let install =
        format!("guard install --database {url} --pin {pin} --replace-pin --gateway gateway");
    site.cluster.epochctl_ok(&install.words()).await?;
    site.ledger = postgres.url("gateway", "old");

    let gateway = site.gateway(SETTINGS).await?;
    let grant = site.grant("mail/1").await?;
    let retry = |path, intent| {
        let request = gateway.post_as(&grant, path).body("hello");
        let request = request.header("content-type", "application/x-www-form-urlencoded");
        request.header("idempotency-key", intent).answer()
    };
    for intent in ["greeting", GUESSED_ID] {
        retry("mail", intent).await?.replays(201, "ok");
    }
    retry("fail", "refused").await?.replays_failure(400);
    retry("doubt", "lost").await?.refuses(IN_DOUBT);
    assert_eq!(site.call("mail/1").await?["intent"], "lost");
    ensure!(site.upstream.requests().is_empty());
    site.unharmed()
}
