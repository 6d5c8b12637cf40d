//! This test fixture is a database file that one-time jobs write to. Tests can move both the
//! cluster's clock and the guard's clock.

use std::time::Duration;

use epoch_core::Certificate;

use super::*;

pub(super) const PERIOD: Duration = Duration::from_millis(PERIOD_MS);
pub(super) const PERIOD_MS: u64 = 100_000;

pub(super) struct Jobs {
    pub(super) db: TestDatabase,
    pub(super) cluster_ms: u64,
    pub(super) guard_ms: u64,
}

impl Jobs {
    /// Creates a file in which intents last one period, and no scope is forgotten.
    pub(super) fn keeping() -> Self {
        let db = TestDatabase::new();
        db.sql("PRAGMA journal_mode = WAL");
        SqliteGuard::set_intent_age(&db.connection, PERIOD).unwrap();
        // Start in 2096, so that nothing has expired by SQLite's own clock.
        let start_ms = 4_000_000_000_000;
        Self {
            db,
            cluster_ms: start_ms,
            guard_ms: start_ms,
        }
    }

    /// Scopes under `jobs/` are forgotten after one period.
    pub(super) fn forgetting() -> Self {
        let jobs = Self::keeping();
        jobs.forget("jobs/", 1);
        jobs
    }

    pub(super) fn forget(&self, prefix: &str, periods: u32) {
        SqliteGuard::forget(&self.db.connection, prefix, PERIOD * periods).unwrap();
    }

    pub(super) fn wait(&mut self, ms: u64) {
        self.cluster_ms += ms;
        self.guard_ms += ms;
    }

    /// Advances the time, and triggers a sweep by writing to another scope.
    pub(super) fn sweep_after(&mut self, ms: u64) {
        self.wait(ms);
        let other = self.grant("other");
        self.write(&other, "").unwrap();
    }

    /// Issues a new grant, which advances the time by a millisecond. The certificate never expires,
    /// as if the grant were renewed or revived.
    pub(super) fn grant(&mut self, scope: &str) -> Certificate {
        self.wait(1);
        let epoch = Epoch::new(self.cluster_ms << 10).unwrap();
        self.certificate(scope, Fence { epoch, ..fence(1) })
    }

    pub(super) fn certificate(&self, scope: &str, fence: Fence) -> Certificate {
        let token = token_at(&scope.parse().unwrap(), fence, self.cluster_ms);
        Arc::unwrap_or_clone(
            self.db
                .guard
                .verifier()
                .verify(&token, self.cluster_ms)
                .unwrap(),
        )
    }

    /// A new grant that has written once.
    pub(super) fn job(&mut self, scope: &str) -> Certificate {
        let grant = self.grant(scope);
        self.write(&grant, "done").unwrap();
        grant
    }

    pub(super) fn write(&mut self, grant: &Certificate, intent: &str) -> WriteResult {
        let payload = PayloadDigest::of(b"text");
        let intent = intent.parse().ok().map(|id| Intent { id, payload });
        let write = Write {
            scope: grant.scope(),
            certificate: grant.into(),
            intent: intent.as_ref(),
            expected_revision: None,
            now_ms: self.guard_ms,
        };
        self.db
            .guard
            .write(&mut self.db.connection, &write, |_| Ok(Vec::new()))
    }

    pub(super) fn knows(&self, scope: &str) -> bool {
        SqliteGuard::fence(&self.db.connection, &scope.parse().unwrap())
            .unwrap()
            .is_some()
    }

    pub(super) fn count(&self, table: &str) -> u64 {
        self.db.numbers(&format!("SELECT count(*) FROM {table}"))[0]
    }

    /// Runs 40 jobs in each of ten periods. Returns the tables that grew by more than 20 % between
    /// the end of the second period and the end of the last.
    pub(super) fn growing_tables(&mut self, mut job: impl FnMut(&mut Self, &str)) -> Vec<String> {
        let mut sizes = Vec::new();
        for period in 0..10 {
            for number in 0..40 {
                job(self, &format!("jobs/{period}/{number}"));
                self.wait(PERIOD_MS / 40);
            }
            sizes.push(self.sizes());
        }
        let pairs = sizes[1].iter().zip(&sizes[9]);
        let grown = pairs.filter(|((_, early), (_, late))| late * 5 > early * 6);
        grown.map(|((table, _), _)| table.clone()).collect()
    }

    fn sizes(&self) -> Vec<(String, u64)> {
        let sql = "SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name";
        let mut statement = self.db.connection.prepare(sql).unwrap();
        let tables = statement
            .query_map([], |row| row.get::<_, String>(0))
            .unwrap();
        tables
            .map(Result::unwrap)
            .map(|table| (table.clone(), self.count(&table)))
            .collect()
    }
}
