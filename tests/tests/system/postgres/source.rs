//! The guard's source installs it, and an upgrade of a released guard gives the same guard.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use anyhow::Result;
use epoch_guard::postgres::{Schema, VERSION, install_sql};
use epoch_tests::postgres::{Postgres, guard_sql};

use super::dumps::dump;
use super::pin;

const README: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../crates/epoch-guard/sql/postgres-source/README.md"
);
/// The guard's version in each release.
const RELEASED: [i32; 4] = [6, 14, 18, 21];

/// Each line is a change to plant in a guard, then `--`, and then the text with which the report's
/// line about that change must end.
const PLANTED: &str = "
CREATE OR REPLACE FUNCTION curve_d() RETURNS numeric LANGUAGE sql IMMUTABLE AS 'SELECT 1'; -- curve_d(): differs in definition
ALTER FUNCTION status SECURITY DEFINER; -- status(): differs in definition
ALTER FUNCTION probe_ledger RESET search_path; -- probe_ledger(): differs in definition
ALTER FUNCTION field_prime VOLATILE; -- field_prime(): differs in definition
DROP FUNCTION stop_forgetting; -- stop_forgetting(pg_catalog.text): missing
CREATE FUNCTION live() RETURNS int LANGUAGE sql AS 'SELECT 1'; COMMENT ON FUNCTION live IS 'Retired: no'; -- live(): extra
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
CREATE STATISTICS planted ON scope, epoch FROM fence; -- planted: extra
UPDATE patience SET patience = '4 s'; -- patience: differs in rows
SELECT setval('copy_cutoff', 1); -- copy_cutoff: differs in rows
GRANT EXECUTE ON FUNCTION expect_cutoff TO PUBLIC; -- expect_cutoff(): differs in privileges
GRANT INSERT ON maintainer TO PUBLIC; -- maintainer: differs in privileges
GRANT UPDATE (epoch) ON reseeded TO PUBLIC; -- reseeded: differs in columns
GRANT CREATE ON SCHEMA epoch_guard TO PUBLIC; -- schema epoch_guard: differs in privileges
RESET ROLE; ALTER FUNCTION enter_ledger OWNER TO test; -- enter_ledger(): differs in owner, privileges
";

/// For each of a guard's objects, its aspects and their values.
type Description = BTreeMap<String, BTreeMap<String, String>>;

async fn server() -> Result<Postgres> {
    let postgres = Postgres::start().await?;
    let roles = "CREATE ROLE owner; CREATE ROLE app; CREATE ROLE gateway; CREATE ROLE person";
    postgres.sql("postgres", roles).await?;
    Ok(postgres)
}

/// Creates a database, and runs `script` in it as the role `owner`.
async fn create(postgres: &Postgres, name: &str, script: &str) -> Result<()> {
    let script =
        format!("CREATE DATABASE {name} OWNER owner;\n\\connect {name}\nSET ROLE owner;\n{script}");
    postgres.sql("postgres", &script).await.map(drop)
}

async fn describe(postgres: &Postgres, database: &str) -> Result<Description> {
    let script = concat!(
        include_str!("describe.sql"),
        "SELECT jsonb_object_agg(object, aspects) FROM (
            SELECT kind || ' ' || name AS object, jsonb_object_agg(aspect, coalesce(value, '')) AS aspects
            FROM description WHERE name ~ 'epoch_guard' GROUP BY object) objects"
    );
    let description = postgres.sql(database, script).await?;
    Ok(serde_json::from_str(&description)?)
}

/// Returns one line for each object in which `found` differs.
fn report(expected: &Description, found: &Description) -> Vec<String> {
    let objects: BTreeSet<_> = expected.keys().chain(found.keys()).collect();
    let line = |object: &String| match (expected.get(object), found.get(object)) {
        (None, _) => Some(format!("{object}: extra")),
        (_, None) => Some(format!("{object}: missing")),
        (Some(expected), Some(found)) => {
            let aspects = expected.keys().chain(found.keys()).map(String::as_str);
            let differ = aspects.filter(|aspect| expected.get(*aspect) != found.get(*aspect));
            let differ = Vec::from_iter(differ.collect::<BTreeSet<_>>()).join(", ");
            (!differ.is_empty()).then(|| format!("{object}: differs in {differ}"))
        }
    };
    objects.into_iter().filter_map(line).collect()
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn each_released_guard_is_upgraded_to_a_fresh_one_and_keeps_its_roles() -> Result<()> {
    let (postgres, script) = (server().await?, install_sql(&Schema::default()));
    let writer = format!(
        "SELECT epoch_guard.pin('{}'), epoch_guard.allow('app');",
        pin()
    );
    let others =
        "SELECT epoch_guard.allow_gateway('gateway'), epoch_guard.allow_override('person');";
    create(&postgres, "fresh", &format!("{script}{writer}{others}")).await?;
    let fresh = describe(&postgres, "fresh").await?;
    for version in RELEASED {
        // Version 6 has neither gateways nor maintainers.
        let (before, after) = if version == 6 {
            ("", others)
        } else {
            (others, "")
        };
        let (name, older) = (format!("at_{version}"), guard_sql(version)?);
        // A superuser runs the upgrade, and must not come to own anything.
        let upgrade = format!("{older}{writer}{before} RESET ROLE; {script}{after}");
        create(&postgres, &name, &upgrade).await?;
        let differences = report(&fresh, &describe(&postgres, &name).await?);
        assert_eq!(differences, [""; 0], "version {version}");
    }

    // The upgrade drops what an earlier one retired, and keeps what the last release still calls.
    let left = "SELECT to_regclass('epoch_guard.multiples'), to_regproc('epoch_guard.comb'),
        to_regclass('epoch_guard.guess'), to_regproc('epoch_guard.occurrence')";
    let left = postgres.sql("at_21", left).await?;
    assert_eq!(left, "||epoch_guard.guess|epoch_guard.occurrence\n");
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn each_released_dump_is_upgraded_to_the_definitions_of_a_fresh_guard() -> Result<()> {
    let (postgres, script) = (server().await?, install_sql(&Schema::default()));
    // The dumps come from PostgreSQL 13, which stores a view's `extract` as `date_part`.
    let script = script.replace("extract(epoch FROM ", "date_part('epoch', ");
    create(&postgres, "fresh", &script).await?;
    let fresh = describe(&postgres, "fresh").await?;
    for version in RELEASED {
        let name = format!("at_{version}");
        create(&postgres, &name, &dump(version)?).await?;
        postgres.sql(&name, &script).await?;
        let mut differences = report(&fresh, &describe(&postgres, &name).await?);
        differences.retain(|line| !line.ends_with("differs in rows") || line.contains("migration"));
        assert_eq!(differences, [""; 0], "version {version}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_comparison_names_every_planted_difference() -> Result<()> {
    let postgres = server().await?;
    create(&postgres, "db", &install_sql(&Schema::default())).await?;
    let fresh = describe(&postgres, "db").await?;
    let plant = format!("SET ROLE owner; SET search_path = epoch_guard;{PLANTED}");
    postgres.sql("db", &plant).await?;
    let lines = report(&fresh, &describe(&postgres, "db").await?);
    for (_, end) in PLANTED.lines().filter_map(|line| line.split_once(" -- ")) {
        assert!(
            lines.iter().any(|line| line.ends_with(end)),
            "{end}: {lines:#?}"
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_script_leaves_a_current_guard_and_its_callers_settings_alone() -> Result<()> {
    let (postgres, script) = (server().await?, install_sql(&Schema::default()));
    create(&postgres, "db", &guard_sql(21)?).await?;
    let state = "SELECT current_user, current_setting('check_function_bodies'),
        pg_current_xact_id_if_assigned() IS NOT NULL;";
    for has_written in ["t", "f"] {
        let run = format!("BEGIN; {script}{state} COMMIT");
        let state = postgres.sql("db", &run).await?;
        assert_eq!(state, format!("test|on|{has_written}\n"));
    }

    // The script cannot have PostgreSQL check the bodies, so define each routine once more.
    let check = "SELECT pg_get_functiondef(oid) FROM pg_proc
        WHERE pronamespace = 'epoch_guard'::regnamespace AND obj_description(oid, 'pg_proc') IS NULL \\gexec";
    postgres.sql("db", check).await.map(drop)
}

#[tokio::test]
#[ignore = "needs tools (postgres): run scripts/test all"]
async fn the_script_refuses_what_it_cannot_upgrade() -> Result<()> {
    let (postgres, script) = (server().await?, install_sql(&Schema::default()));
    let newer = format!("{script} INSERT INTO epoch_guard.migration VALUES ({VERSION} + 1, false)");
    let occupied = "CREATE SCHEMA epoch_guard; CREATE TABLE epoch_guard.mine ()";
    for (name, setup, advice) in [
        ("incomplete", &*guard_sql(5)?, "of version 0.2.0"),
        ("newer", &newer, "a newer epochctl"),
        ("occupied", occupied, "an empty one"),
    ] {
        create(&postgres, name, setup).await?;
        postgres.psql(name, &script).await?.exits(3, &[advice])?;
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn the_readme_lists_each_security_definer_function_with_its_callers() -> Result<()> {
    let readme = fs::read_to_string(README)?;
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

    let guard = install_sql(&Schema::default());
    let script = format!(
        "{guard}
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
