//! A gateway can query the upstream about a call whose outcome is in doubt. Such a check resolves
//! the doubt only if it finds proof.

use anyhow::Result;
use epoch_tests::eventually;

use super::answer::{Call as _, IN_DOUBT};
use super::site::{BY_PATH, Site};

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_check_asks_as_the_caller_and_takes_no_maintenance_page_for_proof() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let check = "check = { path = '/sent/{intent}', absent_after = '1ms' }";
    let mut gateway = site.gateway(&format!("{BY_PATH}{check}")).await?;
    let grant = site.grant("private").await?;
    site.upstream
        .set_page("/sent/1", 200, "<h1>Maintenance</h1>");
    let write = gateway.write(&grant, "1").bearer_auth("secret");
    write.header("x-status", 500).answer().await?;
    eventually!(gateway.log()?.contains("neither a hit nor a clear miss"));
    assert_eq!(
        site.upstream.last()?.header("authorization"),
        Some("Bearer secret")
    );

    // After a restart, the gateway no longer has the caller's credential. Without it the upstream
    // answers 404, which proves nothing.
    gateway.restart().await?;
    site.upstream.set_page("/sent/1", 404, "");
    eventually!(
        gateway
            .log()?
            .contains("has not seen the caller's credential")
    );
    assert_eq!(site.call("private").await?["state"], "in_doubt");

    site.upstream.set_page("/sent/1", 200, r#"{"id":1}"#);
    let retry = gateway.write(&grant, "1").bearer_auth("secret");
    retry
        .answer_after(IN_DOUBT)
        .await?
        .replays(200, r#"{"id":1}"#);
    assert_eq!(site.upstream.count("private"), 1);
    site.unharmed()
}
