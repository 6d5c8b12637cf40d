//! `guard install`: missing steps, pin, bundles, writers and settings, in one transaction.

use epoch_client::Client;
use epoch_guard::postgres::STEPS;

use super::database::Connection;
use crate::args::GuardInstall;
use crate::chain::Chain;
use crate::exit::Failure;

pub(super) async fn install(
    client: impl Fn() -> Result<Client, Failure>,
    connection: &mut Connection,
    command: &GuardInstall,
) -> Result<(), Failure> {
    let chain = match &command.bundle {
        Some(file) => Chain::read(file)?,
        None => Chain::fetch(&client()?, 0).await?,
    };
    connection.begin().await?;
    let lock = "SELECT pg_advisory_xact_lock(hashtext('epoch_guard install'))";
    connection.call(lock, &[]).await?;
    let installed = match connection.become_owner().await? {
        true => {
            let version = "SELECT to_jsonb(max(version)) FROM epoch_guard.migration";
            connection.json(version, &[]).await?.as_i64().unwrap_or(0)
        }
        false => {
            prepare(connection, command).await?;
            0
        }
    };
    for step in STEPS.iter().filter(|s| i64::from(s.version) > installed) {
        let statements = step.statements(&command.database.schema);
        connection.script(statements).await?;
    }
    connection.require_version().await?;
    let privileges = "CALL epoch_guard.set_privileges()";
    connection.call(privileges, &[]).await?;

    if let Some(pin) = &command.pin {
        let (pin, replace) = (pin.to_string(), command.replace_pin.to_string());
        let sql = "SELECT epoch_guard.pin($1, $2::boolean)";
        connection.call(sql, &[&pin, &replace]).await?;
    }
    import(connection, &chain).await?;
    for writer in command.writer.iter().filter(|role| !role.trim().is_empty()) {
        let role = role(connection, writer, "LOGIN").await?;
        let sql = "SELECT epoch_guard.allow($1::regrole)";
        connection.call(sql, &[&role]).await?;
    }
    for (name, value) in &command.set {
        let sql = "SELECT epoch_guard.configure($1, $2)";
        connection.call(sql, &[name, value]).await?;
    }
    connection.commit().await
}

/// Before the first step: creates the schema for the owner, who may lack the right to.
async fn prepare(connection: &mut Connection, command: &GuardInstall) -> Result<(), Failure> {
    if command.pin.is_none() {
        return Err(Failure::usage(
            "the guard is not installed yet, so it has no pin",
            "give --pin, as `epochctl key pin` prints it",
        ));
    }
    let Some(owner) = &command.owner else {
        return Ok(());
    };
    let (owner, schema) = (
        role(connection, owner, "NOLOGIN").await?,
        &command.database.schema,
    );
    let missing = "SELECT to_jsonb(to_regnamespace('epoch_guard') IS NULL)";
    if connection.json(missing, &[]).await? == true {
        let create = format!("CREATE SCHEMA {schema} AUTHORIZATION {owner}");
        connection.script(create).await?;
    }
    connection.script(format!("SET LOCAL ROLE {owner}")).await
}

/// The role of this name, or else of the name in lower case; quoted for SQL.
async fn role(connection: &mut Connection, name: &str, login: &str) -> Result<String, Failure> {
    let name = name.trim();
    let sql = "SELECT to_jsonb(quote_ident(rolname)) FROM pg_roles
        WHERE rolname IN ($1, lower($1)) ORDER BY rolname = $1 DESC";
    let found = connection.json(sql, &[name]).await?;
    found.as_str().map(str::to_owned).ok_or_else(|| {
        let next_step = format!("check its name, or create it: CREATE ROLE NAME {login}");
        Failure::usage(format!("there is no role {name:?}"), next_step)
    })
}

pub(super) async fn import(connection: &mut Connection, chain: &Chain) -> Result<(), Failure> {
    let document = serde_json::json!(chain.document(0)).to_string();
    let sql = "SELECT epoch_guard.import_bundles($1::jsonb)";
    connection.call(sql, &[&document]).await
}
