//! The scenes of `scripts/demo`.

use anyhow::{Context as _, Result};
use epoch_tests::binaries::binary;
use epoch_tests::cluster::Cluster;
use epoch_tests::command_line::run;
use epoch_tests::demo;
use tokio::process::Command;

const README: &str = include_str!("../../../README.md");

/// Returns the lines, without the times, epochs and node ids that differ between runs.
fn without_numbers(story: &str) -> Vec<String> {
    let story = story.replace(char::is_numeric, "");
    story.lines().map(|line| line.trim().to_owned()).collect()
}

#[tokio::test]
async fn a_resource_refuses_the_late_write_of_a_paused_holder() -> Result<()> {
    let told = run(&mut Command::new(binary("demo")?)).await?;
    told.exits(0, &[])?;
    let mut blocks = README.split("```");
    let printed = blocks.find_map(|block| block.strip_prefix("text demo\n"));
    let printed = printed.context("the README does not show the demo")?;
    assert_eq!(without_numbers(&told.stdout), without_numbers(printed));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_barrier_stops_an_early_write_and_a_gateway_a_late_tool_call() -> Result<()> {
    let mut cluster = Cluster::init_nodes(1, &[])?.started().await?;
    tokio::try_join!(
        demo::early_write_without_barrier(&cluster),
        demo::early_write_with_barrier(&cluster),
        demo::late_tool_call(&cluster),
    )?;
    cluster.unharmed()
}
