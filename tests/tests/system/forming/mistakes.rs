//! This file tests arguments that would do lasting harm if the command took them literally.

use anyhow::{Result, ensure};

use super::hosts::Hosts;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "too slow for core: run scripts/test all"]
async fn a_list_of_endpoints_is_no_node_and_an_operator_is_no_worker() -> Result<()> {
    let mut hosts = Hosts::new(3).await?;
    hosts.start_waiting(1).await?;
    let [first, ..] = hosts.local.addresses(1)?;
    let [second, ..] = hosts.local.addresses(2)?;
    let [third, ..] = hosts.local.addresses(3)?;
    let with_commas = format!("cluster form {first},{second},{third}");
    hosts
        .ctl(&with_commas)
        .await?
        .exits(2, &["spaces between"])?;
    ensure!(!hosts.keys().join("formation.json").exists());

    let as_operator = format!("cluster form {first} --worker ops=jobs/");
    hosts
        .ctl(&as_operator)
        .await?
        .exits(2, &["ops is an operator"])?;
    ensure!(!hosts.keys().join("worker-ops.token").exists());
    Ok(())
}
