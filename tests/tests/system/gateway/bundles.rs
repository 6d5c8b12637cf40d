//! A gateway tells its PostgreSQL ledger of a retired key or a restore, without any cron job.

use anyhow::{Context as _, Result, ensure};
use epoch_proto::v1;
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::Arguments as _;
use epoch_tests::eventually;
use epoch_tests::grants::JsonGrant;

use super::answer::{Call as _, NOT_FORWARDED};
use super::site::{BY_PATH, Site};

const WARNING: &str = "may still trust a retired key";

async fn sql(site: &Site, sql: &str) -> Result<String> {
    let postgres = site.postgres.as_ref().context("no PostgreSQL")?;
    postgres.sql("db", sql).await
}

/// Whether the database itself refuses the grant's certificate for this reason.
async fn is_refused(site: &Site, grant: &JsonGrant, reason: &str) -> Result<bool> {
    let postgres = site.postgres.as_ref().context("no PostgreSQL")?;
    let (certificate, scope) = (&grant.certificate, &grant.scope);
    let advance = format!("SELECT epoch_guard.advance('{certificate}', '{scope}')");
    Ok(postgres.psql("db", &advance).await?.stderr.contains(reason))
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_ledger_learns_of_a_retired_key_and_a_restore() -> Result<()> {
    let mut site = Site::of(Cluster::init()?).await?.with_postgres().await?;
    let stolen = site.grant("stolen").await?;
    let gateway = site.gateway(BY_PATH).await?;
    gateway.write(&stolen, "1").answer().await?.is(200);
    let client = site.cluster.library_client()?;
    let keys = client.keys(v1::KeysRequest::default()).await?.keys;
    let header = stolen.certificate.split('.').next().unwrap_or_default();
    let read_header = format!("SELECT encode(epoch_guard.from_base64url('{header}'), 'escape')");
    let header = sql(&site, &read_header).await?;
    let signer = keys.iter().find(|key| header.contains(&key.kid));
    let retire = ["key", "retire", "--", &signer.context("no signer")?.kid];
    ensure!(!is_refused(&site, &stolen, "CERTIFICATE_INVALID").await?);
    site.cluster.epochctl_ok(&retire).await?;
    eventually!(is_refused(&site, &stolen, "CERTIFICATE_INVALID").await?);

    let before = site.grant("before").await?;
    gateway.write(&before, "1").answer().await?.is(200);
    let backup = site.path("backup");
    let save = ["backup", "save", &backup.to_string_lossy()];
    site.cluster.epochctl_ok(&save).await?;
    drop(gateway);
    site.unharmed()?;
    site.cluster.kill_all()?;
    let restored = site.cluster.restored(&backup, 0)?.started().await?;
    let _old = std::mem::replace(&mut site.cluster, restored);
    ensure!(!is_refused(&site, &before, "INCARNATION").await?);
    let gateway = site.gateway(BY_PATH).await?;
    eventually!(is_refused(&site, &before, "INCARNATION").await?);
    ensure!(!gateway.log()?.contains(WARNING));
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_ledger_that_refuses_the_bundles_is_reported_once_and_still_admits() -> Result<()> {
    let mut site = Site::postgres().await?;
    let revoke = "REVOKE EXECUTE ON FUNCTION epoch_guard.import_bundles FROM gateway";
    sql(&site, revoke).await?;
    let gateway = site.gateway(BY_PATH).await?;
    eventually!(gateway.log()?.contains(WARNING));
    let grant = site.grant("a").await?;
    for intent in ["1", "2"] {
        gateway.write(&grant, intent).answer().await?.is(200);
    }
    assert_eq!(gateway.log()?.matches(WARNING).count(), 1);
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_gateway_is_not_ready_while_its_ledger_lacks_the_pin_that_writes_need() -> Result<()> {
    let mut site = Site::postgres().await?;
    let (cluster, old) = (&site.cluster, site.cluster.pin()?);
    let [chain, root] = ["chain.json", "new-root-key.json"].map(|name| site.path(name));
    let (chain, root) = (chain.display(), root.display());
    let epochctl = async |line: String| cluster.epochctl_ok(&line.words()).await;
    let save_chain = async || site.put("chain.json", &epochctl("key bundle".into()).await?);
    let publish = async |change: String| {
        save_chain().await?;
        let next = epochctl(format!("key sign {chain} --root {root} {change}")).await?;
        epochctl(format!("key submit {next}")).await
    };
    save_chain().await?;
    let pins = epochctl(format!("key new-root {chain} --pin {old} --out {root}")).await?;
    let mut command = site.configured(BY_PATH)?;
    command.env("EPOCH_PIN", pins.trim());
    let gateway = site.ready(command).await?;

    publish(format!("--replaces {old}")).await?;
    let client = cluster.library_client()?;
    let keys = async || anyhow::Ok(client.keys(v1::KeysRequest::default()).await?.keys);
    let known = keys().await?.pop().context("no key")?.kid;
    epochctl("key rotate".into()).await?;
    eventually!(keys().await?.iter().any(|key| key.state == "aging"));
    publish(format!("--remove={known}")).await?;
    eventually!(keys().await?.iter().all(|key| key.kid != known));
    let grant = site.grant("a").await?;
    let write = || gateway.write(&grant, "1").answer();
    write().await?.refuses(NOT_FORWARDED);
    eventually!(gateway.get(".epoch/readyz").answer().await?.status == 503);

    let postgres = site.postgres.as_ref().context("no PostgreSQL")?;
    let url = postgres.url("test", "db");
    epochctl(format!("guard install --database {url} --pin {pins}")).await?;
    // No write comes first, because a load balancer sends none to a gateway that is not ready.
    eventually!(gateway.get(".epoch/readyz").answer().await?.status == 200);
    write().await?.is(200);
    site.unharmed()
}
