//! Shows a late write being refused, on real processes. Exits with 0 only if every promise held.

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    epoch_tests::demo::run().await
}
