//! This file tests that the assurance page names only tests and drills that exist, and for every
//! promise it names both tests and drills.

use std::fs;

use anyhow::{Result, ensure};
use epochctl_drill::{DRILLS, Drill};

use super::page::{ManualPage, path};

/// The texts between backticks.
fn names(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// The list item that begins with `label`.
fn item<'a>(section: &'a str, label: &str) -> &'a str {
    let item = section.split("\n- **").find(|item| item.starts_with(label));
    item.unwrap_or_default()
}

/// Checks one promise's section. Each test must appear as a link from its name to its file.
fn check(section: &str) -> Result<()> {
    let (drills, tests) = (item(section, "Drills"), item(section, "Tests"));
    for label in ["Argument", "Drills", "Tests", "Gaps"] {
        ensure!(!item(section, label).is_empty(), "no {label} in {section}");
    }
    ensure!(
        names(drills).count() > 0 && names(tests).count() > 0,
        "no evidence in {section}"
    );
    for name in names(drills) {
        ensure!(Drill::named(name).is_some(), "there is no drill {name}");
    }
    for name in names(tests) {
        let link = tests
            .split(&format!("[`{name}`]("))
            .nth(1)
            .unwrap_or_default();
        let file = link.split(')').next().unwrap_or_default();
        let source = fs::read_to_string(path("internals/assurance.md").with_file_name(file))?;
        let before = source
            .split_once(&format!("fn {name}("))
            .map(|(before, _)| before);
        let attributes = before.and_then(|before| before.rsplit("\n\n").next());
        let is_test = attributes.is_some_and(|it| it.contains("#[test]") || it.contains("::test"));
        ensure!(is_test, "{file} has no test {name}");
    }
    Ok(())
}

fn promises(text: &str) -> Vec<&str> {
    let sections = text.split("\n## ");
    sections
        .filter(|it| it.starts_with('P') && it[1..].starts_with(char::is_numeric))
        .collect()
}

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn every_test_and_drill_on_the_assurance_page_exists() -> Result<()> {
    let page = ManualPage::named("internals/assurance.md")?;
    let promises = promises(&page.text);
    assert_eq!(promises.len(), 7);
    promises.iter().try_for_each(|section| check(section))?;
    // The check must catch a misspelt drill, a renamed test, and a function that is not a test.
    for (name, planted) in [
        ("`leader-kill`", "`leader-kil`"),
        (
            "`a_forgotten_scope_comes_back_higher`",
            "`a_forgotten_scope`",
        ),
        ("`a_forgotten_scope_comes_back_higher`", "`forgettable`"),
    ] {
        ensure!(
            check(&promises[0].replace(name, planted)).is_err(),
            "{planted}"
        );
    }
    Ok(())
}

#[test]
#[ignore = "too slow for core: run scripts/test all"]
fn the_drills_page_has_every_drill() -> Result<()> {
    let page = ManualPage::named("operate/drills.md")?;
    for drill in DRILLS {
        ensure!(
            page.text.contains(&format!("\n| `{}` |", drill.name)),
            "{}",
            drill.name
        );
    }
    Ok(())
}
