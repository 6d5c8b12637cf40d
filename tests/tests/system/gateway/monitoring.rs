//! This file compares the gateway's alerts, panels and documented metrics with a real
//! `/.epoch/metrics`.

use anyhow::Result;

use super::answer::Call as _;
use super::site::Site;
use crate::monitoring::check_gateway;

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_dashboard_the_alerts_and_the_manual_name_only_what_a_gateway_exports() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let closed = site.port()?;
    let flags = format!("--listen 127.0.0.1:0 --scope a --upstream http://127.0.0.1:{closed}");
    let no_cluster = format!("{flags} --endpoints 127.0.0.1:{closed} --trust-file none");
    let without_upstream = site.ready(site.command(flags)?).await?;
    let without_cluster = site.start(site.command(no_cluster)?).await?;
    let grant = site.grant("a").await?;
    let mut scraped = String::new();
    // Each fault must show in the series that its alert reads.
    for (gateway, expected) in [
        (without_upstream, ["ready 1", r#"{result="not_done"} 1"#]),
        (
            without_cluster,
            ["ready 0", r#"{reason="NOT_FORWARDED"} 1"#],
        ),
    ] {
        assert_eq!(gateway.write(&grant, "1").answer().await?.status, 503);
        let metrics = gateway.get(".epoch/metrics").answer().await?.text;
        assert!(
            expected.iter().all(|line| metrics.contains(line)),
            "{metrics}"
        );
        scraped += &metrics;
    }
    check_gateway(&scraped)?;
    site.unharmed()
}
