//! A page of the manual, and its code blocks.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;

use super::ROOT;

/// The README's name. Pages are named by their path relative to the manual's folder.
pub(super) const README: &str = "../../../README.md";
const DOCS: &str = "crates/epochd/docs";

#[derive(Debug)]
pub(super) struct ManualPage {
    pub(super) name: String,
    pub(super) text: String,
}

pub(super) fn path(name: &str) -> PathBuf {
    Path::new(ROOT).join(DOCS).join(name)
}

impl ManualPage {
    pub(super) fn parse(name: &str, text: &str) -> Self {
        let (name, text) = (name.to_owned(), text.to_owned());
        Self { name, text }
    }

    pub(super) fn named(name: &str) -> Result<Self> {
        Ok(Self::parse(name, &fs::read_to_string(path(name))?))
    }

    pub(super) fn all() -> Result<Vec<Self>> {
        let mut pages = vec![Self::named(README)?];
        let mut names = vec![PathBuf::new()];
        while let Some(name) = names.pop() {
            let text = name.display().to_string();
            if text.ends_with(".md") {
                pages.push(Self::named(&text)?);
            } else if path(&text).is_dir() && text != "examples" {
                for file in fs::read_dir(path(&text))? {
                    names.push(name.join(file?.file_name()));
                }
            }
        }
        Ok(pages)
    }

    /// The code blocks whose fence says exactly `kind`.
    pub(super) fn blocks(&self, kind: &str) -> impl Iterator<Item = &str> {
        let blocks = self.text.split("```").skip(1).step_by(2);
        blocks.filter_map(move |block| block.strip_prefix(kind)?.strip_prefix('\n'))
    }
}
