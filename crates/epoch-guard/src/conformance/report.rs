//! The results of a run of the suite.

use std::fmt;
use std::time::Duration;

/// The result of one case.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Case {
    /// One of [`Suite::names`](super::Suite::names).
    pub name: String,
    /// What the case counted (often nothing), or why it failed.
    pub result: Result<String, String>,
    /// How long the case ran.
    pub duration: Duration,
}

/// The results of a run. It is displayed as one line for each case.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// The cases, in the order in which they ran.
    pub cases: Vec<Case>,
}

impl Report {
    /// Whether at least one case ran, and every case passed.
    #[must_use]
    pub fn passed(&self) -> bool {
        !self.cases.is_empty() && self.failures().next().is_none()
    }

    /// The name of each case that failed, and why it did.
    pub fn failures(&self) -> impl Iterator<Item = (&str, &str)> {
        self.cases
            .iter()
            .filter_map(|case| Some((case.name.as_str(), case.result.as_ref().err()?.as_str())))
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for case in &self.cases {
            let (verdict, words) = match &case.result {
                Ok(counted) => ("ok", counted),
                Err(why) => ("FAILED", why),
            };
            let name = &case.name;
            let seconds = case.duration.as_secs_f64();
            let line = format!("{verdict:<6} {name:<30} {seconds:>6.2} s  {words}");
            writeln!(f, "{}", line.trim_end())?;
        }
        Ok(())
    }
}
