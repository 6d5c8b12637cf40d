//! `crates/README.md` names every crate, and each crate's first page maps its files.

use std::fs;
use std::path::Path;

use anyhow::Result;

use super::ROOT;
use super::page::ManualPage;

/// Returns the Rust files and the folders that `text` names between backticks.
fn named_paths(text: &str) -> impl Iterator<Item = &str> {
    let spans = text.split('`').skip(1).step_by(2);
    spans.filter(|span| span.ends_with(".rs") || span.ends_with('/'))
}

/// Lists the differences between the files in the folder `sources` and the map of files on that
/// crate's first documentation page.
fn faults_of_map(sources: &Path) -> Result<Vec<String>> {
    let root = fs::read_to_string(sources.join("lib.rs"))
        .or_else(|_| fs::read_to_string(sources.join("main.rs")))?;
    let rows = root.lines().filter(|line| line.starts_with("//! |"));
    let named: Vec<&str> = rows.flat_map(named_paths).collect();

    let mut faults = Vec::new();
    for name in &named {
        if name.ends_with(".rs") && !sources.join(name).exists() {
            faults.push(format!("{name} does not exist"));
        }
    }
    let module_of = |path: &str| path.split(['/', '.']).next().map(str::to_owned);
    for file in fs::read_dir(sources)? {
        let file = file?.file_name().display().to_string();
        let is_named = named.iter().any(|name| module_of(name) == module_of(&file));
        if !is_named && file != "lib.rs" && file != "main.rs" {
            faults.push(format!("{file} is not on the map"));
        }
    }
    Ok(faults)
}

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn every_crate_and_module_is_on_a_map_and_every_mapped_file_exists() -> Result<()> {
    let page = ManualPage::named("internals/architecture.md")?.text;
    let crates = Path::new(ROOT).join("crates");
    let list = fs::read_to_string(crates.join("README.md"))?;
    let mut faults = Vec::new();
    for folder in fs::read_dir(&crates)? {
        let folder = folder?;
        if !folder.file_type()?.is_dir() {
            continue;
        }
        let name = folder.file_name().display().to_string();
        if !list.contains(&format!("| [`{name}`]")) {
            faults.push(format!("crates/README.md lacks {name}"));
        }
        if folder.path().join("Cargo.toml").exists() {
            let found = faults_of_map(&folder.path().join("src"))?;
            faults.extend(found.iter().map(|fault| format!("{name}: {fault}")));
        }
    }
    for path in page.lines().flat_map(named_paths) {
        if !crates.join(path).exists() && !Path::new(ROOT).join(path).exists() {
            faults.push(format!("architecture.md: {path} does not exist"));
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
    Ok(())
}

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn a_renamed_file_is_found() -> Result<()> {
    let sources = tempfile::tempdir()?;
    fs::write(sources.path().join("lib.rs"), "//! | `old.rs` | Leases. |")?;
    fs::write(sources.path().join("new.rs"), "")?;
    let expected = ["old.rs does not exist", "new.rs is not on the map"];
    assert_eq!(faults_of_map(sources.path())?, expected);
    Ok(())
}
