//! The scenes of `scripts/demo`.

use epoch_tests::cluster::Cluster;
use epoch_tests::demo;

#[tokio::test(flavor = "multi_thread")]
async fn a_resource_refuses_the_late_write_of_a_paused_holder() -> anyhow::Result<()> {
    let mut cluster = Cluster::start().await?;
    tokio::try_join!(
        demo::early_write_without_barrier(&cluster),
        demo::early_write_with_barrier(&cluster),
        demo::late_tool_call(&cluster),
    )?;
    demo::late_write(&mut cluster).await?;
    cluster.unharmed()
}
