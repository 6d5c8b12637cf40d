//! This file tests which requests the listener lets through when the caller sends no certificate.

use anyhow::Result;

use super::answer::{Call as _, SUPERSEDED, UNCERTIFIED};
use super::site::{BY_PATH, Site};

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_certificate_file_serves_local_programs_but_no_web_page() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let grant = site.grant("a").await?;
    site.put("certificate", &format!("\u{feff}{}\r\n", grant.certificate))?;
    let gateway = site
        .gateway(&format!("{BY_PATH}certificate_file = 'certificate'"))
        .await?;
    gateway.post("a").answer().await?.is(200);
    gateway
        .post("a")
        .header("origin", "http://page.example")
        .answer()
        .await?
        .refuses(UNCERTIFIED);
    gateway
        .get("a")
        .header("host", "page.example")
        .answer()
        .await?
        .refuses((403, "PERMISSION_DENIED"));

    let mut inheriting = site.configured(BY_PATH)?;
    inheriting.env("EPOCH_CERT_FILE", site.path("certificate"));
    site.ready(inheriting)
        .await?
        .post("a")
        .answer()
        .await?
        .refuses(UNCERTIFIED);

    // The successor's first read is its barrier.
    site.put("certificate", &site.successor(&grant).await?.certificate)?;
    gateway.get("read").answer().await?.is(200);
    gateway
        .write(&grant, "late")
        .answer()
        .await?
        .refuses(SUPERSEDED);
    assert_eq!(site.upstream.count("a"), 1);
    site.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn a_read_may_have_an_encoded_slash_unless_a_route_could_fence_it() -> Result<()> {
    let mut site = Site::sqlite().await?;
    let route = "route = [{ methods = 'GET', path = '/run/{job}', scope = '{job}' }]";
    let gateway = site.gateway(route).await?;
    gateway
        .get("projects/acme%2Freports")
        .answer()
        .await?
        .is(200);
    assert_eq!(site.upstream.last()?.target(), "/projects/acme%2Freports");
    for path in [
        "run%2F1",
        "run%252F1",
        "%2Frun/1",
        "run/a%2Fb",
        "a%2F..%2Frun/1",
    ] {
        gateway
            .get(path)
            .answer()
            .await?
            .refuses((400, "INVALID_ARGUMENT"));
    }
    site.unharmed()
}
