//! Assembles the script that installs or upgrades the guard, from `sql/postgres-source/`. The README
//! there says how to change the guard.

use super::schema::{DEFAULT_SCHEMA, Schema};

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../sql/postgres-source/", $name)))),*]
    };
}

const MAIN: &str = include_str!("../../sql/postgres-source/main.sql");
/// The files that `main.sql` includes, by name.
const FILES: &[(&str, &str)] = files![
    "admit.sql",
    "arrivals.sql",
    "at_commit.sql",
    "at_once.sql",
    "certificates.sql",
    "challenge.sql",
    "combs.sql",
    "config.sql",
    "cutoffs.sql",
    "ed25519.sql",
    "failures.sql",
    "fence.sql",
    "forgetting.sql",
    "inserters.sql",
    "intents.sql",
    "jws.sql",
    "ledger.sql",
    "names.sql",
    "override_batches.sql",
    "overrides.sql",
    "privileges.sql",
    "protect.sql",
    "refusals.sql",
    "repair.sql",
    "reseed.sql",
    "stalled_holders.sql",
    "status.sql",
    "sweep.sql",
    "templates.sql",
    "time.sql",
    "trust.sql",
    "upgrade.sql",
    "upgrade_helpers.sql",
    "versions.sql",
];

/// Returns one SQL statement that installs the guard in `schema`, or upgrades the guard there. It
/// changes nothing in a current guard, and refuses a newer one.
#[must_use]
pub fn install_sql(schema: &Schema) -> String {
    let mut script = String::new();
    for line in MAIN.lines() {
        let included = line.strip_prefix("\\ir ");
        match FILES.iter().find(|(name, _)| Some(*name) == included) {
            Some((_, file)) => script += &repeatable(file),
            None => script.extend([line, "\n"]),
        }
    }
    schema.apply(&script)
}

/// Rewrites a file's statements, so that they also run in an upgrade. Each routine is replaced. Any
/// other statement runs only if `main.sql` lists its object as due.
fn repeatable(file: &str) -> String {
    let mut script = String::new();
    let mut is_conditional = false;
    for line in file.lines() {
        if let Some(object) = object_of(line) {
            script.extend(["IF installed = 0 OR '", object, "' = ANY (due) THEN\n"]);
            is_conditional = true;
        }
        match line.strip_prefix("CREATE ") {
            Some(rest) if is_routine(line) || rest.starts_with("VIEW ") => {
                script.extend(["CREATE OR REPLACE ", rest, "\n"]);
            }
            _ => script.extend([line, "\n"]),
        }
        if is_conditional && line.ends_with(';') && !line.contains("--") {
            script += "END IF;\n";
            is_conditional = false;
        }
    }
    script
}

fn is_routine(line: &str) -> bool {
    line.starts_with("CREATE FUNCTION ") || line.starts_with("CREATE PROCEDURE ")
}

/// If `line` begins a statement about a table, sequence, type or view, returns that object's name.
/// An index and a trigger belong to their table.
fn object_of(line: &str) -> Option<&str> {
    let begins_statement = line.starts_with("CREATE ") || line.starts_with("ALTER ");
    if !begins_statement || is_routine(line) {
        return None;
    }
    let (_, qualified) = line.split_once(DEFAULT_SCHEMA)?;
    qualified.split(['.', ' ', ';']).nth(1)
}

#[cfg(test)]
mod tests {
    use super::super::VERSION;
    use super::*;

    #[test]
    fn the_script_has_every_file_and_this_version() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/sql/postgres-source");
        let others = ["main.sql", "README.md"].len();
        let in_folder = std::fs::read_dir(folder).unwrap().count();
        assert_eq!(in_folder, FILES.len() + others);
        for (name, _) in FILES {
            assert!(MAIN.contains(&format!("\n\\ir {name}\n")), "{name}");
        }
        let script = install_sql(&Schema::default());
        assert!(!script.contains("\n\\ir "));
        assert!(script.contains(&format!("latest CONSTANT integer := {VERSION};")));
        assert!(script.contains(&format!("generate_series(1, {VERSION}) version")));
    }
}
