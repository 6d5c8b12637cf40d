//! The conformance suite: what every guard must do, as cases that run against the real resource.
//!
//! Implement [`Resource`] for your guard, make it trust the suite's root, and run the suite:
//!
//! ```no_run
//! # use epoch_core::{Pin, SignedBundle};
//! use epoch_guard::conformance::{Failure, Resource, Suite};
//! # fn check<R: Resource>(open: fn(&Pin, &SignedBundle) -> R) -> Result<(), Failure> {
//! let suite = Suite::new()?;
//! let resource = open(&suite.pin(), suite.bundle());
//! let report = suite.run(&resource);
//! assert!(report.passed(), "{report}");
//! # Ok(()) }
//! ```
//!
//! The suite needs no cluster. It makes its own root key, bundles and certificates, dated by this
//! machine's clock. Give it a new, empty resource. To test several isolation levels, run one suite
//! for each.

mod crashes;
mod fences;
mod harness;
mod intents;
mod issuer;
mod races;
mod report;
mod resource;
mod schedule;
mod vectors;

use std::panic::{self, AssertUnwindSafe};

use epoch_core::{Pin, SignedBundle, error_chain};

use self::harness::SuiteRun;
use self::issuer::SuiteIssuer;
pub use self::report::{Case, Report};
pub use self::resource::{
    Answer, Change, Failure, KeptRefusal, Pause, Request, Resource, State, Write,
};

/// How many interleavings a suite forces by default.
pub const INTERLEAVINGS_DEFAULT: u64 = 1_000;

/// The function that runs a case. It returns a description of what it counted, which may be empty.
type CaseFn = fn(&mut SuiteRun<'_>) -> Result<String, Failure>;

const CASES: &[(&str, CaseFn)] = &[
    ("decision vectors", vectors::run),
    ("invalid certificates", fences::invalid_certificates),
    ("another scope", fences::another_scope),
    ("both arrival orders", fences::both_arrival_orders),
    ("barrier", fences::barrier),
    ("forked epoch", fences::forked_epoch),
    ("void incarnation", fences::void_incarnation),
    ("deleted and recreated rows", fences::deleted_rows),
    ("ways around the guard", fences::ways_around),
    ("replay", intents::replay),
    ("changed payload", intents::changed_payload),
    ("failed write", intents::failed_write),
    ("fence raised without a write", intents::raised_fence),
    ("refusal kept", intents::refusal_kept),
    ("crash at every step", crashes::at_every_step),
    ("takeover at every step", races::takeover),
    ("race on the first write", races::first_write),
    ("parallel writes of one intent", races::one_intent),
    ("interleavings", races::interleavings),
];

/// One run of the cases against one resource.
#[derive(Debug)]
pub struct Suite {
    issuer: SuiteIssuer,
    interleavings: u64,
    names: Vec<String>,
}

impl Suite {
    /// A suite with a new root key.
    ///
    /// # Errors
    /// The crypto library fails, or the clock is before 1970.
    pub fn new() -> Result<Self, Failure> {
        Ok(Self {
            issuer: SuiteIssuer::new()?,
            interleavings: INTERLEAVINGS_DEFAULT,
            names: Self::names().map(str::to_owned).collect(),
        })
    }

    /// The names of the cases, in the order in which they run.
    pub fn names() -> impl Iterator<Item = &'static str> {
        CASES.iter().map(|(name, _)| *name)
    }

    /// Forces this many interleavings instead of [`INTERLEAVINGS_DEFAULT`].
    #[must_use]
    pub fn with_interleavings(mut self, count: u64) -> Self {
        self.interleavings = count;
        self
    }

    /// Runs only the cases with these names. An unknown name is reported as a failed case.
    #[must_use]
    pub fn only(mut self, names: &[&str]) -> Self {
        self.names = names.iter().map(|&name| name.to_owned()).collect();
        self
    }

    /// The root that the resource must pin.
    #[must_use]
    pub fn pin(&self) -> Pin {
        self.issuer.pin()
    }

    /// Returns the bundle that the resource must have adopted before [`run`](Self::run).
    #[must_use]
    pub fn bundle(&self) -> &SignedBundle {
        self.issuer.bundle()
    }

    /// Runs the cases. An error or a panic of the resource fails that case, and the next one runs.
    ///
    /// This blocks, and calls the resource from several threads. In async code, call it through
    /// `spawn_blocking`.
    #[must_use]
    pub fn run(self, resource: &dyn Resource) -> Report {
        let mut suite = SuiteRun {
            resource,
            issuer: self.issuer,
            interleavings: self.interleavings,
            scopes: 0,
        };
        let mut cases = Vec::new();
        for name in self.names {
            let start = harness::now();
            let result = panic::catch_unwind(AssertUnwindSafe(|| case(&name)?(&mut suite)))
                .unwrap_or_else(|panic| Err(harness::panicked(&*panic)));
            cases.push(Case {
                name,
                result: result.map_err(|failure| error_chain(&*failure)),
                duration: start.elapsed(),
            });
        }
        Report { cases }
    }
}

fn case(name: &str) -> Result<CaseFn, Failure> {
    if let Some((_, check)) = CASES.iter().find(|(known, _)| *known == name) {
        return Ok(*check);
    }
    let names = Suite::names().collect::<Vec<_>>().join(", ");
    Err(format!("no case has this name; use one of: {names}").into())
}
