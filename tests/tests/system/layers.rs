//! This file tests which crate may depend on which, and with which features.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use cargo_metadata::{DependencyKind, MetadataCommand};

/// Each crate's level. A crate may depend only on crates of lower levels.
const LEVELS: &[(&str, u32)] = &[
    ("epoch-core", 0),
    ("epoch-os", 0),
    ("epochd-version", 0),
    ("epochd-features", 0),
    ("epochd-codegen", 0),
    ("epochd-history", 1),
    ("epoch-lab", 2),
    ("epochd-machine", 2),
    ("epoch-proto", 2),
    ("epochd-store", 3),
    ("epoch-guard", 3),
    ("epoch-client", 3),
    ("epochd-enrolment", 3),
    ("epochctl-forming", 4),
    ("epochd-consensus", 4),
    ("epoch-python", 4),
    ("epoch-gateway", 4),
    ("epochctl-drill", 5),
    ("epochd-net", 5),
    ("epochd-node", 6),
    ("epochd-api", 7),
    ("epochd", 8),
    ("epochctl", 7),
    ("epochd-simulation", 9),
    ("epoch-bench", 10),
    ("epoch-tests", 10),
    ("epoch-fuzz", 10),
];

/// The one exception: the state machine's tests, but not its library, use the promise checkers.
const TESTS_ONLY: (&str, &str) = ("epochd-machine", "epoch-lab");

/// Each restricted crate, with the only crates that may depend on it directly. All other crates
/// must go through one of those.
const WALLS: &[(&str, &[&str])] = &[
    ("openraft", &["epochd-consensus"]),
    ("sled", &["epochd-store"]),
    ("raft-engine", &[]),
    // epochd-store owns the log, and no other crate opens a log. epochctl needs epochd-store only
    // to read backups.
    (
        "epochd-store",
        &[
            "epochd-consensus",
            "epochd",
            "epochd-api",
            "epochd-net",
            "epochd-node",
            "epochd-simulation",
            "epochctl",
            "epoch-tests",
            "epoch-fuzz",
        ],
    ),
];

/// The pure crates, whose results depend only on their arguments.
const PURE: &[&str] = &["epoch-core", "epochd-history", "epochd-machine"];

/// The crates that a pure crate may not depend on, not even indirectly.
const IMPURE: &[&str] = &[
    "async-std",
    "axum",
    "hyper",
    "mio",
    "openraft",
    "reqwest",
    "rusqlite",
    "rustix",
    "sled",
    "socket2",
    "tempfile",
    "tokio",
    "tonic",
];

/// The crates that a pure crate may not depend on directly. The pure crate's own dependencies may
/// use them.
const IMPURE_DIRECTLY: &[&str] = &["fastrand", "getrandom", "libc", "rand", "time", "chrono"];

/// The dependencies between packages by name, both inside and outside the workspace.
#[derive(Debug, Clone, Default)]
struct DependencyGraph {
    members: BTreeSet<String>,
    /// All dependencies, including those of tests and build scripts.
    all: BTreeMap<String, BTreeSet<String>>,
    /// What the library itself links.
    linked: BTreeMap<String, BTreeSet<String>>,
}

impl DependencyGraph {
    fn of_workspace() -> Result<Self> {
        // Filter for this platform, because the packages of other platforms may not have been
        // downloaded.
        let options = ["--locked", "--offline", "--filter-platform", "host-tuple"];
        let metadata = MetadataCommand::new()
            .manifest_path(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml"))
            .other_options(options.map(str::to_owned))
            .exec()?;
        let mut graph = Self::default();
        for package in metadata.workspace_packages() {
            graph.members.insert(package.name.to_string());
        }
        let resolved = metadata.resolve.as_ref().context("no resolved graph")?;
        for node in &resolved.nodes {
            for dependency in &node.deps {
                let mut kinds = dependency.dep_kinds.iter();
                let is_linked = kinds.any(|kind| kind.kind == DependencyKind::Normal);
                graph.add(
                    &metadata[&node.id].name,
                    &metadata[&dependency.pkg].name,
                    is_linked,
                );
            }
        }
        Ok(graph)
    }

    fn add(&mut self, from: &str, to: &str, is_linked: bool) {
        let linked = is_linked.then_some(&mut self.linked);
        for edges in linked.into_iter().chain([&mut self.all]) {
            edges
                .entry(from.to_owned())
                .or_default()
                .insert(to.to_owned());
        }
    }

    fn direct(&self, from: &str) -> impl Iterator<Item = &String> {
        self.all.get(from).into_iter().flatten()
    }

    fn reached(&self, from: &str) -> BTreeSet<&str> {
        let mut reached = BTreeSet::new();
        let mut open = vec![from];
        while let Some(package) = open.pop() {
            for next in self.linked.get(package).into_iter().flatten() {
                if reached.insert(next.as_str()) {
                    open.push(next);
                }
            }
        }
        reached
    }
}

fn level(name: &str) -> Option<u32> {
    LEVELS
        .iter()
        .find(|(known, _)| *known == name)
        .map(|(_, level)| *level)
}

/// Every dependency that breaks a rule.
fn violations(graph: &DependencyGraph) -> Vec<String> {
    let mut found = Vec::new();
    for member in &graph.members {
        let Some(own) = level(member) else {
            found.push(format!("{member} has no level: give it one"));
            continue;
        };
        for dependency in graph
            .direct(member)
            .filter(|name| graph.members.contains(*name))
        {
            let excepted = (member.as_str(), dependency.as_str()) == TESTS_ONLY
                && !graph.reached(member).contains(dependency.as_str());
            if !excepted && level(dependency).is_some_and(|level| level >= own) {
                found.push(format!(
                    "{member} depends on {dependency}, which is not below it"
                ));
            }
        }
        for (behind, allowed) in WALLS {
            let breaks = graph.direct(member).any(|name| name == behind);
            if breaks && !allowed.contains(&member.as_str()) {
                found.push(format!(
                    "{member} depends on {behind}, which is behind a wall"
                ));
            }
        }
        if PURE.contains(&member.as_str()) {
            let reached = graph.reached(member);
            for name in IMPURE.iter().filter(|name| reached.contains(*name)) {
                found.push(format!("{member} is pure, and reaches {name}"));
            }
            let linked = graph.linked.get(member);
            for name in IMPURE_DIRECTLY {
                if linked.is_some_and(|linked| linked.contains(*name)) {
                    found.push(format!("{member} is pure, and names {name}"));
                }
            }
        }
    }
    found
}

#[test]
fn crates_depend_downward_only_and_each_kind_of_violation_is_found() -> Result<()> {
    let sound = DependencyGraph::of_workspace()?;
    assert_eq!(violations(&sound), Vec::<String>::new());
    // Check that these crates exist, because a rule for a misspelt name would forbid nothing.
    for name in ["openraft", "epochd-store", "epochd-machine"] {
        assert!(
            sound.direct("epochd-consensus").any(|found| found == name),
            "{name}"
        );
    }
    for (from, to, expected) in [
        ("epoch-core", "epochd-machine", "not below it"),
        ("epochd-machine", "epoch-proto", "not below it"),
        ("epochd-machine", "epoch-lab", "not below it"),
        ("epoch-lab", "epochd-machine", "not below it"),
        ("epochd-store", "openraft", "behind a wall"),
        ("epochd", "sled", "behind a wall"),
        ("epochd", "openraft", "behind a wall"),
        ("epochd-machine", "tokio", "reaches tokio"),
        ("siphasher", "mio", "reaches mio"),
        ("epoch-core", "rand", "names rand"),
    ] {
        let mut graph = sound.clone();
        graph.add(from, to, true);
        let found = violations(&graph);
        assert!(
            found.iter().any(|text| text.contains(expected)),
            "{from} -> {to}: {found:?}"
        );
    }
    let mut graph = sound.clone();
    graph.members.insert("epoch-extra".to_owned());
    assert_eq!(
        violations(&graph),
        ["epoch-extra has no level: give it one"]
    );
    Ok(())
}

/// Returns each package that `program` links, with its features.
fn features_in(program: &str) -> Result<BTreeMap<String, String>> {
    let tree =
        "tree --locked --offline --edges normal,no-proc-macro --prefix none --format {p}|{f}|";
    let output = Command::new(env!("CARGO"))
        .args(tree.split(' ').chain(["--package", program]))
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "cargo tree failed: {errors}");
    let mut packages = BTreeMap::new();
    for line in String::from_utf8(output.stdout)?.lines() {
        let mut columns = line.rsplit('|').skip(1).map(str::to_owned);
        let (features, package) = columns.next().zip(columns.next()).context("no columns")?;
        packages.insert(package, features);
    }
    Ok(packages)
}

/// Returns the packages that cargo would compile again for the second program.
fn compiled_twice(first: &str, second: &str) -> Result<Vec<String>> {
    let of_second = features_in(second)?;
    let mut found = Vec::new();
    for (package, own) in features_in(first)? {
        if let Some(other) = of_second.get(&package).filter(|other| **other != own) {
            found.push(format!("{package}: {first} {own:?}, {second} {other:?}"));
        }
    }
    Ok(found)
}

#[test]
fn cargo_install_compiles_each_dependency_once_for_all_programs() -> Result<()> {
    for (first, second) in [
        ("epochd", "epochctl"),
        ("epochd", "epoch-gateway"),
        ("epochctl", "epoch-gateway"),
    ] {
        let found = compiled_twice(first, second)?;
        let advice = "add the missing features to crates/epochd-features/Cargo.toml";
        assert!(found.is_empty(), "{advice}: {found:#?}");
    }
    // As a control, check that a difference is detected. The client library does not depend on
    // epochd-features, so its tokio has other features.
    let found = compiled_twice("epochd", "epoch-client")?;
    assert!(found.iter().any(|line| line.starts_with("tokio v")));
    Ok(())
}
