//! The outcome of each command is shown by a script in `tests/scenarios`. Rust tests cover only
//! what a script cannot express. Scripts and random runs pass the same checks after every log
//! entry (`oracle`, `consistent`), and `mutants` proves that those checks find bugs.

/// Returns the formatted message as an error unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err(format!($($message)+));
        }
    };
}

mod changes;
mod consistent;
pub(crate) mod golden;
mod inputs;
mod keys;
mod load;
mod machine;
mod mutants;
mod open_and_acquire;
mod oracle;
mod promises;
mod raising;
pub(crate) mod random;
mod reads;
mod restore;
mod run;
mod scenarios;
mod shadow;
mod trust;

/// The result of a check. The error says what is wrong.
type CheckResult<T = ()> = Result<T, String>;

/// Puts the name of a check before its error.
fn named<T>(check: &str, result: Result<T, impl std::fmt::Display>) -> CheckResult<T> {
    result.map_err(|error| format!("{check}: {error}"))
}
