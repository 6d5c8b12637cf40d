//! The guard's readable source defines the same objects as its migration steps, and
//! `scripts/guard-step` generates the next step from that source.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use epoch_guard::postgres::VERSION;
use epoch_tests::command_line::{ProcessOutput, run, run_long};
use epoch_tests::postgres::{Postgres, program};
use tempfile::TempDir;
use tokio::process::Command;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
const SOURCE: &str = "crates/epoch-guard/sql/postgres-source";
const STEPS: &str = "crates/epoch-guard/sql/postgres";
const LIST_OF_STEPS: &str = "crates/epoch-guard/src/postgres/schema.rs";

/// Each line is a change to plant in the source, then `--`, and then the text with which the
/// report's line about that change must end.
const PLANTED: &str = "
CREATE OR REPLACE FUNCTION curve_d() RETURNS numeric LANGUAGE sql IMMUTABLE AS 'SELECT 1'; -- curve_d(): differs in definition
ALTER FUNCTION status SECURITY DEFINER; -- status(): differs in definition
ALTER FUNCTION probe_ledger RESET search_path; -- probe_ledger(): differs in definition
ALTER FUNCTION field_prime VOLATILE; -- field_prime(): differs in definition
DROP FUNCTION stop_forgetting; -- stop_forgetting(pg_catalog.text): only in the steps
CREATE FUNCTION live() RETURNS int LANGUAGE sql AS 'SELECT 1'; COMMENT ON FUNCTION live IS 'Retired: no'; -- live(): only in the source
ALTER TABLE fence ALTER origin DROP NOT NULL; -- fence: differs in columns
ALTER TABLE config ALTER signatures SET DEFAULT 2; -- config: differs in columns
ALTER TABLE witness SET LOGGED; -- witness: differs in definition
ALTER TABLE proof ENABLE ROW LEVEL SECURITY; -- proof: differs in definition
ALTER TABLE call DROP CONSTRAINT call_resolved_check, ADD CHECK (resolved <> ''); -- call_resolved_check on epoch_guard.call: differs in definition
DROP INDEX call_scope_idx; CREATE INDEX ON call (scope); -- call_scope_idx: differs in definition
ALTER TABLE intent DISABLE TRIGGER require_owner; -- require_owner on epoch_guard.intent: differs in definition
ALTER TYPE part ADD ATTRIBUTE more text; -- part: differs in definition
CREATE OR REPLACE VIEW refusals AS TABLE refusal; -- refusals: differs in definition
ALTER SEQUENCE generation CACHE 2; -- generation: differs in definition
ALTER TABLE refusal ALTER number SET INCREMENT 2; -- refusal_number_seq: differs in definition
CREATE STATISTICS planted ON scope, epoch FROM fence; -- planted: only in the source
UPDATE patience SET patience = '4 s'; -- patience: differs in rows
SELECT setval('copy_cutoff', 1); -- copy_cutoff: differs in rows
GRANT EXECUTE ON FUNCTION expect_cutoff TO PUBLIC; -- expect_cutoff(): differs in privileges
GRANT INSERT ON maintainer TO PUBLIC; -- maintainer: differs in privileges
GRANT UPDATE (epoch) ON reseeded TO PUBLIC; -- reseeded: differs in columns
GRANT CREATE ON SCHEMA epoch_guard TO PUBLIC; -- schema epoch_guard: differs in privileges
RESET ROLE; ALTER FUNCTION enter_ledger OWNER TO test; -- enter_ledger(): differs in owner, privileges
";

/// A server, and a copy of the files that the script reads and writes.
struct Checkout {
    postgres: Postgres,
    folder: TempDir,
}

impl Checkout {
    async fn new() -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let mut copy = Command::new("cp");
        copy.current_dir(ROOT);
        copy.args(["-r", "--parents", "scripts", SOURCE, STEPS, LIST_OF_STEPS]);
        run(copy.arg(folder.path())).await?.exits(0, &[])?;
        let postgres = Postgres::start().await?;
        Ok(Self { postgres, folder })
    }

    fn read(&self, file: &str) -> Result<String> {
        Ok(fs::read_to_string(self.folder.path().join(file))?)
    }

    fn insert_after(&self, file: &str, place: &str, addition: &str) -> Result<()> {
        let text = self.read(file)?;
        ensure!(text.contains(place), "{file} lacks {place:?}");
        let edited = text.replacen(place, &format!("{place}{addition}"), 1);
        Ok(fs::write(self.folder.path().join(file), edited)?)
    }

    async fn guard_step(&self, argument: &str) -> Result<ProcessOutput> {
        let mut script = Command::new(self.folder.path().join("scripts/guard-step"));
        script.env("EPOCHD_POSTGRES_BIN", program("psql").with_file_name(""));
        run_long(script.args([argument, &self.postgres.url("test", "postgres")])).await
    }
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test system"]
async fn the_source_and_the_steps_give_the_same_guard() -> Result<()> {
    let checkout = Checkout::new().await?;
    checkout.guard_step("--check").await?.exits(0, &[])
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test system"]
async fn the_comparison_names_every_planted_difference() -> Result<()> {
    let checkout = Checkout::new().await?;
    let planted = format!("SET search_path = epoch_guard;{PLANTED}");
    checkout.insert_after(&format!("{SOURCE}/main.sql"), "\nCOMMIT;\n", &planted)?;
    let checked = checkout.guard_step("--check").await?;
    for (_, report) in PLANTED.lines().filter_map(|line| line.split_once(" -- ")) {
        checked.exits(1, &[&format!("{report}\n")])?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test system"]
async fn a_new_step_gets_functions_and_grants_and_keeps_what_is_written_by_hand() -> Result<()> {
    let checkout = Checkout::new().await?;
    let privileges = format!("{SOURCE}/privileges.sql");
    let table = "CREATE TABLE epoch_guard.trial (id integer);\n";
    let additions = format!(
        "{table}
        CREATE FUNCTION epoch_guard.for_writers() RETURNS bigint LANGUAGE sql
            AS 'SELECT count(*) FROM epoch_guard.trial';
        CREATE FUNCTION epoch_guard.for_gateways() RETURNS bigint LANGUAGE sql
            AS 'SELECT epoch_guard.for_writers()';\n"
    );
    checkout.insert_after(&privileges, "END $$;\n", &additions)?;
    checkout.insert_after(&privileges, "IN ('admit', ", "'for_writers', ")?;
    checkout.insert_after(&privileges, "IN ('calls', ", "'for_gateways', ")?;

    let first = checkout.guard_step("trial").await?;
    first.exits(
        1,
        &["by hand", "table epoch_guard.trial: only in the source"],
    )?;
    assert!(!first.stderr.contains("function"), "{first:?}");

    let version = VERSION + 1;
    let name = format!("{version:03}_trial.sql");
    let step = format!("{STEPS}/{name}");
    checkout.insert_after(&step, &format!("VALUES ({version}, false);\n"), table)?;
    checkout.guard_step("trial").await?.exits(0, &[])?;
    // The step replaces four functions: the two new ones, intended_for and refill.
    assert_eq!(
        checkout.read(&step)?.matches("CREATE OR REPLACE").count(),
        4
    );
    let list = checkout.read(LIST_OF_STEPS)?;
    assert!(list.contains(&format!("VERSION: i32 = {version};")));
    assert_eq!(list.matches(&name).count(), 1);

    let needless = checkout.guard_step("another").await?;
    needless.exits(1, &["no step to make"])?;
    let roles = "SELECT count(*) FROM pg_roles WHERE rolname LIKE 'guard_step%'";
    assert_eq!(checkout.postgres.sql("postgres", roles).await?, "0\n");
    Ok(())
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test system"]
fn every_file_of_the_source_is_installed_and_redefines_nothing() -> Result<()> {
    let folder = Path::new(ROOT).join(SOURCE);
    let main = fs::read_to_string(folder.join("main.sql"))?;
    for file in fs::read_dir(&folder)? {
        let name = file?.file_name().to_string_lossy().into_owned();
        let is_included = main.contains(&format!("\n\\ir {name}\n"));
        assert!(
            is_included || name == "main.sql" || name == "README.md",
            "{name}"
        );
        let text = fs::read_to_string(folder.join(&name))?;
        assert!(!text.contains("CREATE OR REPLACE"), "{name}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test system"]
async fn the_readme_lists_each_security_definer_function_with_its_callers() -> Result<()> {
    let readme = fs::read_to_string(format!("{ROOT}/{SOURCE}/README.md"))?;
    let mut listed = BTreeSet::new();
    for row in readme.lines() {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        if let [
            _,
            callers @ ("everyone" | "writers" | "gateways" | "owner"),
            names,
            ..,
        ] = cells[..]
        {
            let names = names.split(", ").map(|name| name.trim_matches('`'));
            listed.extend(names.map(|name| format!("{name}|{callers}")));
        }
    }

    let script = format!(
        "\\i '{ROOT}/{SOURCE}/main.sql'
        CREATE ROLE writer; CREATE ROLE gateway;
        DO 'BEGIN PERFORM epoch_guard.allow(''writer''), epoch_guard.allow_gateway(''gateway''); END';
        SELECT proname, CASE
            WHEN has_function_privilege('public', oid, 'EXECUTE') THEN 'everyone'
            WHEN has_function_privilege('writer', oid, 'EXECUTE') THEN 'writers'
            WHEN has_function_privilege('gateway', oid, 'EXECUTE') THEN 'gateways'
            ELSE 'owner' END
        FROM pg_proc WHERE prosecdef"
    );
    let postgres = Postgres::start().await?;
    let installed = postgres.sql("postgres", &script).await?;
    assert_eq!(listed, installed.lines().map(str::to_owned).collect());

    let without_path = "SELECT proname FROM pg_proc WHERE prosecdef
        AND ('search_path=pg_catalog, pg_temp' = ANY (proconfig)) IS NOT TRUE ORDER BY 1";
    assert_eq!(
        postgres.sql("postgres", without_path).await?,
        "admit_known\nrequire_admission\nrequire_version\n"
    );
    Ok(())
}
