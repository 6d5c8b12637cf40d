//! Session ids and hashes as arguments. A session id is a bearer secret, and clap repeats the values
//! that it refuses. So clap accepts any text for these arguments, and this module parses it afterwards.

use std::fmt;

use epoch_core::{SessionHash, SessionId};

use crate::exit::{CliError, CliResult};

/// Text that may be a secret. `Debug` hides it.
#[derive(Clone)]
pub(crate) struct Redacted(String);

impl From<String> for Redacted {
    fn from(text: String) -> Self {
        Self(epoch_core::trimmed(&text).to_owned())
    }
}

impl fmt::Debug for Redacted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl Redacted {
    pub(crate) fn session_hash(&self) -> CliResult<SessionHash> {
        let next_step = r#"give the session's hash, "session" in session open -o json"#;
        self.0
            .parse()
            .map_err(|malformed| match self.0.parse::<SessionId>() {
                Ok(_) => CliError::usage(
                    format!("that is a session id, a secret: {next_step}"),
                    next_step,
                ),
                Err(_) => CliError::usage(malformed, next_step),
            })
    }
}

/// Validates a session id, and returns it in the API's form. `give` has the first words of the
/// advice in the error message.
fn session_id(given: Option<&Redacted>, give: &str) -> CliResult<String> {
    let next_step = format!("{give} SESSION_ID, or set EPOCHCTL_SESSION");
    let Some(Redacted(text)) = given else {
        return Err(CliError::usage("no session is given", next_step));
    };
    let message = match (text.parse::<SessionId>(), text.parse::<SessionHash>()) {
        (Ok(id), _) => return Ok(id.to_string()),
        (Err(_), Ok(_)) => "that is a session hash, not the session's id".to_owned(),
        (Err(malformed), Err(_)) => malformed.to_string(),
    };
    Err(CliError::usage(message, next_step))
}

/// The session in which a command acts.
#[derive(Debug, clap::Args)]
pub(crate) struct SessionFlag {
    /// The session's id, as `session open` printed it. The id is a secret, and other users can see
    /// arguments: prefer the environment variable.
    #[arg(long, env = "EPOCHCTL_SESSION", hide_env_values = true)]
    #[arg(value_name = "SESSION_ID")]
    session: Option<Redacted>,
}

impl SessionFlag {
    pub(crate) fn id(&self) -> CliResult<String> {
        session_id(self.session.as_ref(), "give --session")
    }
}

/// The session that a command is about.
#[derive(Debug, clap::Args)]
pub(crate) struct SessionPositional {
    /// The session's id. The id is a secret, and other users can see arguments: prefer the environment
    /// variable.
    #[arg(env = "EPOCHCTL_SESSION", hide_env_values = true)]
    session_id: Option<Redacted>,
}

impl SessionPositional {
    pub(crate) fn id(&self) -> CliResult<String> {
        session_id(self.session_id.as_ref(), "give its")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::SESSION_ID as ID;

    #[test]
    fn a_missing_or_malformed_session_id_is_a_usage_error_that_does_not_repeat_it() {
        for given in [None, Some("x"), Some(""), Some(&ID[1..])] {
            let given = given.map(|text| Redacted(text.to_owned()));
            let error = session_id(given.as_ref(), "give --session").unwrap_err();
            assert_eq!(error.code, crate::exit::USAGE);
            assert!(error.next_step.contains("or set EPOCHCTL_SESSION"));
            assert!(!error.message.contains(&ID[1..]), "{error:?}");
        }
        let given = Redacted(ID.to_owned());
        assert_eq!(session_id(Some(&given), "").unwrap(), ID);
        assert_eq!(format!("{given:?}"), "…");
    }

    #[test]
    fn an_id_given_as_a_hash_is_recognised_and_not_repeated() {
        let parse = |text: &str| Redacted(text.to_owned()).session_hash();
        let hash = ID.parse::<SessionId>().unwrap().hash();
        assert_eq!(parse(&hash.to_string()).unwrap(), hash);
        let message = parse(ID).unwrap_err().message;
        assert!(message.contains("a secret") && !message.contains(ID));
        assert!(!parse("guess").unwrap_err().message.contains("guess"));
    }
}
