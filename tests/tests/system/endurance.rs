//! These tests run many jobs for a long time on real processes. They are written in TypeScript,
//! because they use BullMQ.

use anyhow::Result;

use crate::typescript::run_tests;

pub(crate) const SUITES: [&str; 3] = [JOBS, GROWTH, PLANTED];
const JOBS: &str = "test/endurance/jobs.test";
const GROWTH: &str = "test/endurance/growth.test";
const PLANTED: &str = "test/endurance/planted.test";
/// Without this environment, the TypeScript tests skip themselves.
const LONG: &[(&str, &str)] = &[("EPOCHD_LONG", "1")];

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "needs tools (node, postgres, valkey, sqlite): run scripts/test long"]
    async fn planted_bugs_fail_the_long_runs() -> Result<()> {
        run_tests(PLANTED, LONG).await
    }
}

mod optimised {
    use super::*;

    #[tokio::test]
    #[ignore = "needs release builds and tools (node, postgres, valkey, sqlite): run scripts/test long"]
    async fn ten_thousand_jobs_with_faults_have_one_effect_each_and_no_late_write() -> Result<()> {
        run_tests(JOBS, LONG).await
    }

    #[tokio::test]
    #[ignore = "needs release builds and tools (node, postgres, valkey, sqlite): run scripts/test long"]
    async fn one_time_jobs_leave_nothing_behind_and_late_writes_stay_refused() -> Result<()> {
        run_tests(GROWTH, LONG).await
    }
}
