//! This file tests that no link is dead, in the checkout or in a package.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::ROOT;

/// The folders that tools fill with third-party files.
const FOREIGN: &[&str] = &["node_modules", "target", "venv", ".venv"];

/// The Markdown files at or below `path`.
fn pages(path: &Path) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    if path.extension().is_some_and(|end| end == "md") {
        found.push(path.to_owned());
    } else if path.is_dir() && !FOREIGN.iter().any(|name| path.ends_with(name)) {
        for file in fs::read_dir(path)? {
            found.extend(pages(&file?.path())?);
        }
    }
    Ok(found)
}

/// The anchor that a Markdown viewer gives a heading.
fn anchor_of(heading: &str) -> String {
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|letter| letter.is_alphanumeric() || "-_".contains(letter));
    anchor
}

fn is_alive(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        _ => page.with_file_name(file),
    };
    if anchor.is_empty() {
        return target.exists();
    }
    let text = fs::read_to_string(target).unwrap_or_default();
    let mut headings = text.lines().filter_map(|line| line.strip_prefix("## "));
    headings.any(|heading| anchor_of(heading) == anchor)
}

/// Returns the links of the pages at or below `path` that lead to no file, or to no heading in it.
pub(crate) fn dead_links(path: &Path) -> Result<Vec<String>> {
    let pages = pages(path)?;
    anyhow::ensure!(!pages.is_empty(), "{} has no pages", path.display());
    let mut dead = Vec::new();
    for page in pages {
        for rest in fs::read_to_string(&page)?.split("](").skip(1) {
            let link = rest.split(')').next().unwrap_or_default();
            if !link.starts_with("https://") && !is_alive(&page, link) {
                dead.push(format!("{}: {link}", page.display()));
            }
        }
    }
    Ok(dead)
}

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn every_page_that_the_resource_drill_names_exists() {
    let source = include_str!("../../../../crates/epoch-lab/src/mistake.rs");
    let links = source.split('"').filter(|text| text.contains(".md"));
    let links: Vec<_> = links.collect();
    assert!(!links.is_empty());
    let index = Path::new(ROOT).join("crates/epochd/docs/README.md");
    for link in links {
        assert!(is_alive(&index, link), "{link}");
    }
}

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn every_link_leads_to_a_file_and_its_heading() -> Result<()> {
    for path in ["README.md", ".github", "crates", "tests"] {
        let dead = dead_links(&Path::new(ROOT).join(path))?;
        assert!(dead.is_empty(), "{dead:#?}");
    }
    Ok(())
}

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn a_missing_file_and_a_missing_heading_are_found() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let page = folder.path().join("a.md");
    let text = "## A node's `id`\n[1](a.md#a-nodes-id) [2](b.md) [3](#a-node)";
    fs::write(&page, text)?;
    let expected = ["b.md", "#a-node"].map(|link| format!("{}: {link}", page.display()));
    assert_eq!(dead_links(folder.path())?, expected);
    Ok(())
}
