//! Shows a late write being refused, on real processes. Exits with 0 only if every promise held.

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let all_scenes = std::env::args().any(|argument| argument == "--all");
    epoch_tests::demo::run(all_scenes).await
}
