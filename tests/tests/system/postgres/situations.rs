//! Runs `tests/situations.txt` with both drivers. The file's header says how each row is staged.

use std::io;

use anyhow::{Context as _, Result, bail, ensure};
use epoch_core::{Intent, PayloadDigest, Reason, Scope};
use epoch_guard::postgres::{
    Admitted, Connection, GuardError, PostgresGuard, Transaction, Write, WriteError,
};
use epoch_tests::cluster::text;
use epoch_tests::postgres::Postgres;
use epoch_tests::shell::Shell;
use epoch_tests::wait::BOUND;
use sqlx::PgConnection;
use tokio_postgres::Client;

use super::command_line::{grant, installed};
use super::{certificate, connect, first_bundle, guarded, now_s, refusal};

const TABLE: &str = include_str!("../../../situations.txt");
const MANUAL: &str = include_str!("../../../../crates/epochd/docs/reference/languages.md");
const FAIL: &str = "SELECT (1/0)::text";

struct Row {
    situation: &'static str,
    language: &'static str,
    told: &'static str,
    stored: &'static str,
    template: Vec<&'static str>,
}

fn rows() -> Result<Vec<Row>> {
    let lines = TABLE
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let parse = |line: &'static str| {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        let [situation, language, told, stored, ref template @ ..] = cells[..] else {
            bail!("too few cells: {line}");
        };
        ensure!(
            ["all", "rust", "python", "typescript"].contains(&language),
            "{line}"
        );
        let template = template.to_vec();
        Ok(Row {
            situation,
            language,
            told,
            stored,
            template,
        })
    };
    lines.map(parse).collect()
}

/// Returns the word that `tests/situations.txt` uses for this outcome of a call. An error that has
/// no such word is returned as its own text, and matches no row.
fn told(result: Result<Admitted, WriteError<io::Error>>) -> String {
    match result {
        Ok(admitted) if admitted.replayed => "replayed".into(),
        Ok(_) => "ok".into(),
        Err(WriteError::Guard(error)) => guard_word(&error),
        Err(WriteError::Business(error)) => error.to_string(),
    }
}

fn guard_word(error: &GuardError) -> String {
    match (error, error.reason()) {
        (GuardError::TransactionAborted | GuardError::TransactionEnded, _) => "aborted".into(),
        (_, Reason::EpochSuperseded) => "superseded".into(),
        (_, Reason::InvalidArgument) => "usage".into(),
        _ => format!("{error:?}"),
    }
}

/// Runs a statement. If it fails, the error's text is the table's word for that failure.
async fn sql(transaction: &mut impl Transaction, statement: &str) -> Result<()> {
    let Err(error) = transaction.texts(statement, &[]).await else {
        return Ok(());
    };
    let error = format!("{error:?}");
    ensure!(!error.contains("22012"), "own");
    let closed = ["57P01", "Closed", "Io"];
    ensure!(
        !closed.iter().any(|sign| error.contains(sign)),
        "disconnected"
    );
    bail!(error)
}

/// Passes the error of an inner block on.
fn uncaught(told: String) -> Result<()> {
    ensure!(told == "ok", told);
    Ok(())
}

struct Holder {
    scope: Scope,
    certificate: String,
    intent: Option<Intent>,
}

impl Holder {
    fn new(scope: &str, certificate: String) -> Result<Self> {
        Ok(Self {
            scope: scope.parse()?,
            certificate,
            intent: None,
        })
    }

    fn insert(&self, table: &str, entry: &str) -> String {
        format!("INSERT INTO {table} VALUES ('{}', '{entry}')", self.scope)
    }

    fn request(&self) -> Write<'_> {
        Write {
            scope: &self.scope,
            certificate: Some(&self.certificate),
            intent: self.intent.as_ref(),
            expected_revision: None,
        }
    }

    async fn block<C: Connection>(
        &self,
        connection: &mut C,
        body: impl AsyncFnOnce(&mut C::Transaction<'_>) -> Result<()>,
    ) -> String {
        let business = async |transaction: &mut C::Transaction<'_>| {
            body(transaction).await.map_err(io::Error::other)?;
            Ok(Vec::new())
        };
        let guard = PostgresGuard::default();
        told(Box::pin(guard.write(connection, &self.request(), business)).await)
    }

    /// A block that only writes `entry`.
    async fn write(&self, connection: &mut impl Connection, entry: &str) -> String {
        let insert = self.insert("protected", entry);
        self.block(connection, async |transaction| {
            sql(transaction, &insert).await
        })
        .await
    }
}

struct Stage<'a, C> {
    shell: &'a Shell,
    situation: &'a str,
    holder: Holder,
    /// The command that releases the holder's grant.
    release: String,
    connect: &'a dyn Fn() -> futures::future::LocalBoxFuture<'a, Result<C>>,
}

impl<C: Connection> Stage<'_, C> {
    async fn run(&self) -> Result<String> {
        let holder = &self.holder;
        let connection = &mut (self.connect)().await?;
        match self.situation {
            // These situations cannot be written in Rust: the transaction borrows the connection,
            // and the closure only borrows the transaction.
            "nested_same_connection" | "handle_after_block" => return Ok("impossible".into()),
            "replaced_before" => self.replace().await?,
            "revoked_before" => self.revoke().await?,
            _ => {}
        }
        let first = holder.block(connection, async |transaction| {
            sql(transaction, &holder.insert("protected", "a")).await?;
            self.go_on(transaction).await
        });
        match self.situation {
            "side_by_side" => {
                let elsewhere = &mut (self.connect)().await?;
                let (first, second) = tokio::join!(first, holder.write(elsewhere, "b"));
                uncaught(first)?;
                return Ok(second);
            }
            "replay" => uncaught(first.await)?,
            "caught_error_then_retry" => ensure!(first.await == "aborted"),
            "grant_after_release" => {
                uncaught(first.await)?;
                self.shell.json(&*self.release).await?;
            }
            _ => return Ok(first.await),
        }
        Ok(holder.write(connection, "b").await)
    }

    /// Runs the rest of the row's transaction block, after the block has written the entry `a`.
    async fn go_on(&self, transaction: &mut impl Transaction) -> Result<()> {
        let holder = &self.holder;
        let elsewhere = &mut (self.connect)().await?;
        match self.situation {
            "commit" | "replay" | "revoked_before" | "side_by_side" | "grant_after_release" => {}
            "replaced_inside" => {
                self.replace().await?;
                sql(transaction, &holder.insert("protected", "b")).await?;
            }
            "own_error" => bail!("own"),
            "sql_error" => sql(transaction, FAIL).await?,
            "caught_error" | "caught_error_then_retry" => {
                ensure!(sql(transaction, FAIL).await.is_err());
            }
            "caught_refusal" => {
                let foreign = "INSERT INTO protected VALUES ('another', 'x')";
                ensure!(sql(transaction, foreign).await.is_err());
            }
            "caught_in_savepoint" => {
                sql(transaction, "SAVEPOINT p").await?;
                ensure!(sql(transaction, FAIL).await.is_err());
                sql(transaction, "ROLLBACK TO p").await?;
                sql(transaction, &holder.insert("protected", "b")).await?;
            }
            "rollback_inside" => sql(transaction, "ROLLBACK").await?,
            "nested_elsewhere" => uncaught(holder.write(elsewhere, "b").await)?,
            "nested_caught" => {
                holder.write(elsewhere, "b").await;
                sql(transaction, &holder.insert("protected", "c")).await?;
            }
            "nested_barrier" => {
                let guard = PostgresGuard::default();
                let barrier = guard.advance(elsewhere, &holder.scope, &holder.certificate);
                if let Err(error) = barrier.await {
                    bail!(guard_word(&error));
                }
            }
            "nested_other_scope" => {
                let other = self.acquire(&format!("{}/other", holder.scope)).await?;
                let note = holder.insert("plain", "b");
                uncaught(
                    other
                        .block(elsewhere, async |inner| sql(inner, &note).await)
                        .await,
                )?;
            }
            unknown => bail!("this runner has no block for {unknown}"),
        }
        Ok(())
    }

    async fn acquire(&self, scope: &str) -> Result<Holder> {
        Holder::new(scope, grant(self.shell, scope).await?)
    }

    async fn revoke(&self) -> Result<()> {
        self.shell
            .json(format!("revoke {}", self.holder.scope))
            .await
            .map(drop)
    }

    async fn replace(&self) -> Result<()> {
        self.revoke().await?;
        let successor = self.acquire(self.holder.scope.as_str()).await?;
        uncaught(successor.write(&mut (self.connect)().await?, "s").await)
    }
}

/// Returns the scope that the database demands for the row, or `None` if it refuses to give it one.
async fn scope_of(admin: &Client, [template, kind, value]: [&str; 3]) -> Result<Option<String>> {
    let script = format!(
        "CREATE TABLE spelled (a {kind}, b text); SELECT epoch_guard.protect('spelled', '{template}');
        INSERT INTO spelled VALUES (nullif('{value}', 'NULL')::{kind}, 'eu/1')"
    );
    let refusal = refusal(admin.batch_execute(&script).await)?.context("not refused")?;
    Ok(refusal.scope)
}

async fn run_table<C: Connection>(open: impl AsyncFn(&str) -> Result<C>) -> Result<()> {
    let (mut shell, postgres) = installed().await?;
    let tables = "CREATE TABLE protected (scope text, entry text); CREATE TABLE plain (LIKE protected);
        GRANT INSERT ON protected, plain TO app;
        SELECT epoch_guard.protect('protected', '{scope}'), epoch_guard.configure('patience', '100ms')";
    postgres.sql("db", tables).await?;
    let admin = connect(&postgres.url("test", "db")).await?;
    let url = postgres.url("app", "db");
    let session = shell.session("g").await?;
    let rows = rows()?;
    for row in rows.iter().filter(|row| row.language == "all") {
        let situation = row.situation;
        let is_own = |other: &&Row| other.situation == situation && other.language == "rust";
        let expected = rows.iter().find(is_own).unwrap_or(row);
        let expected = (expected.told, expected.stored);
        if let Ok(template) = row.template[..].try_into() {
            let scope = scope_of(&admin, template).await?;
            let outcome = scope
                .as_deref()
                .map_or(("usage", "-"), |scope| ("ok", scope));
            assert_eq!(outcome, expected, "{situation}");
            continue;
        }
        let granted = shell
            .json(format!("acquire {situation} --session {session}"))
            .await?;
        let mut holder = Holder::new(situation, text(&granted, "certificate")?.into())?;
        if matches!(situation, "replay" | "caught_error_then_retry") {
            holder.intent = Some(Intent {
                id: "i".parse()?,
                payload: PayloadDigest::of(b""),
            });
        }
        let epoch = granted["epoch"].to_string().replace('"', "");
        let stage = Stage {
            shell: &shell,
            situation,
            holder,
            release: format!("release {situation} --session {session} --epoch {epoch}"),
            connect: &|| Box::pin(open(&url)),
        };
        let told = tokio::time::timeout(BOUND, Box::pin(stage.run())).await;
        let told = told.context(situation)?.context(situation)?;
        let entries = "SELECT coalesce(string_agg(entry, ' ' ORDER BY entry), '-')
            FROM (TABLE protected UNION ALL TABLE plain) entries WHERE scope = $1";
        let stored = admin.query_one(entries, &[&situation]).await?;
        assert_eq!((&*told, stored.get(0)), expected, "{situation}");
    }
    shell.cluster.unharmed()
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn each_situation_ends_as_the_table_says_with_tokio_postgres() -> Result<()> {
    run_table(connect).await
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn each_situation_ends_as_the_table_says_with_sqlx() -> Result<()> {
    run_table(async |url| Ok(<PgConnection as sqlx::Connection>::connect(url).await?)).await
}

#[test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
fn the_manual_names_exactly_the_differences_of_the_table() -> Result<()> {
    let differences = rows()?.into_iter().filter(|row| row.language != "all");
    let differences = differences.map(|row| format!("`{}` | {}", row.situation, row.language));
    let named = MANUAL.lines().filter(|line| line.starts_with("| `"));
    let named = named.map(|line| {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        cells[1..3].join(" | ").to_lowercase()
    });
    assert_eq!(
        named.into_iter().collect::<Vec<_>>(),
        differences.into_iter().collect::<Vec<_>>()
    );
    Ok(())
}

#[tokio::test]
#[ignore = "needs tools (postgres, pgbouncer): run scripts/test all"]
async fn a_nested_call_is_refused_only_if_it_would_wait_for_its_caller() -> Result<()> {
    let bundle = first_bundle(now_s());
    let (postgres, other) = tokio::try_join!(guarded(&bundle), guarded(&bundle))?;
    let open = async |server: &Postgres| connect(&server.url("app", "db")).await;
    let (mut outer, mut elsewhere, mut other) =
        tokio::try_join!(open(&postgres), open(&postgres), open(&other))?;
    let guard = PostgresGuard::default();
    let holder = Holder::new("a", certificate("a", 2))?;
    let predecessor = Holder::new("a", certificate("a", 1))?;
    let grants = [(&holder.scope, &*holder.certificate)];
    let batch = guard.write_many(&mut outer, &grants, async |transaction| {
        assert_eq!(holder.block(&mut other, async |_| Ok(())).await, "ok");
        assert_eq!(predecessor.write(&mut elsewhere, "b").await, "usage");
        let inner = guard.write_many(&mut elsewhere, &grants, async |_| io::Result::Ok(()));
        assert!(matches!(
            inner.await,
            Err(WriteError::Guard(GuardError::Nested { .. }))
        ));
        guard.admit(transaction, &holder.request()).await
    });
    assert_eq!(tokio::time::timeout(BOUND, batch).await??.revision, 2);
    Ok(())
}
