//! The user's commands: what each gets in its environment, and what the drill reads from it.

use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use epoch_client::Client;
use epoch_core::{Scope, SignedBundle};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use tempfile::TempDir;
use tokio::process::Command;
use tokio::time::timeout;

use super::instances::{Instance, Instances};
use super::shell::{self, Shell, excerpt};
use crate::access::Access;
use crate::settings::UserResource;

/// How long a write, a read or a barrier may take.
const ANSWER_WITHIN: Duration = Duration::from_secs(60);
/// The shell's exit codes for a program that cannot be run, and for one that is not found.
const NOT_RUN: [i32; 2] = [126, 127];
/// The user's settings that are for another cluster than a private one.
const CLUSTER_SETTINGS: [&str; 5] = [
    "EPOCHCTL_CA",
    "EPOCHCTL_CERT",
    "EPOCHCTL_KEY",
    "EPOCHCTL_SESSION",
    "EPOCHCTL_TOKEN_FILE",
];
const ESCAPED_IN_URL: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');

/// What a writer was told.
pub(super) struct Reply {
    pub(super) is_accepted: bool,
    /// The command's output, without the certificate.
    pub(super) output: String,
    code: Option<i32>,
}

impl Reply {
    /// Describes the reply in a few lines.
    pub(super) fn shown(&self) -> String {
        let ended = match self.code {
            Some(code) => format!("exited with {code}"),
            None => "was killed".to_owned(),
        };
        format!("the command {ended}, and printed {}", excerpt(&self.output))
    }
}

/// Removes a certificate's signatures from output, so that a recording holds no valid certificate.
fn without_certificate(output: String, certificate: &str) -> String {
    let parts = certificate.split([',', '.']).filter(|part| part.len() > 16);
    parts.fold(output, |output, part| output.replace(part, "…"))
}

pub(super) struct Commands<'a> {
    pub(super) resource: &'a UserResource,
    /// The variables that every command gets. `None` removes a variable.
    environment: Vec<(&'static str, Option<OsString>)>,
    folder: TempDir,
    pub(super) instances: Instances,
}

impl<'a> Commands<'a> {
    /// The start command's output goes to the folder `logs`.
    pub(super) fn new(
        resource: &'a UserResource,
        access: &Access,
        is_own: bool,
        logs: &Path,
    ) -> Result<Self> {
        let folder = TempDir::with_prefix("epochd-drill-")?;
        let endpoints: Vec<_> = access.endpoints.iter().map(ToString::to_string).collect();
        let foreign = CLUSTER_SETTINGS.iter().filter(|_| is_own);
        let mut environment: Vec<_> = foreign.map(|name| (*name, None)).collect();
        let set: [(&str, OsString); 3] = [
            ("EPOCH_PIN", access.pin.to_string().into()),
            ("EPOCHCTL_ENDPOINTS", endpoints.join(",").into()),
            ("EPOCH_BUNDLE_FILE", folder.path().join("bundles").into()),
        ];
        environment.extend(set.map(|(name, value)| (name, Some(value))));
        Ok(Self {
            resource,
            environment,
            folder,
            instances: Instances::new(logs)?,
        })
    }

    /// Writes the cluster's trust bundles to `$EPOCH_BUNDLE_FILE`.
    pub(super) async fn write_bundles(&self, client: &Client) -> Result<()> {
        let (bundles, statements) = client.bundles(0).await?;
        let bundles: Vec<_> = bundles.iter().map(SignedBundle::to_text).collect();
        let chain = serde_json::json!({ "bundles": bundles, "statements": statements });
        let new = self.folder.path().join("new");
        fs::write(&new, chain.to_string())?;
        Ok(fs::rename(&new, new.with_file_name("bundles"))?)
    }

    fn command(&self, instance: Instance, script: &str) -> Command {
        let mut command = shell::command(script);
        command.env("DRILL_PORT", self.instances.port(instance).to_string());
        for (name, value) in &self.environment {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
    }

    /// Runs the start command, if there is one.
    pub(super) fn start(&self, instance: Instance) -> Result<()> {
        match &self.resource.start {
            Some(script) => self
                .instances
                .start(instance, self.command(instance, script)),
            None => Ok(()),
        }
    }

    pub(super) async fn write(
        &self,
        scope: &Scope,
        certificate: &str,
        value: &str,
    ) -> Result<Reply> {
        self.send(Instance::First, scope, certificate, Some(value))
            .await
    }

    pub(super) async fn barrier(&self, scope: &Scope, certificate: &str) -> Result<Reply> {
        self.send(Instance::First, scope, certificate, None).await
    }

    /// Sends `instance` a write, or without a value a barrier.
    pub(super) async fn send(
        &self,
        instance: Instance,
        scope: &Scope,
        certificate: &str,
        value: Option<&str>,
    ) -> Result<Reply> {
        let (flag, script) = match value {
            Some(_) => ("--write-command", Some(&self.resource.write)),
            None => ("--barrier-command", self.resource.barrier.as_ref()),
        };
        let mut command = self.command(instance, script.context("no barrier")?);
        command.envs(value.map(|value| ("DRILL_VALUE", value)));
        self.run(flag, command, scope, certificate).await
    }

    pub(super) async fn read(&self, scope: &Scope) -> Result<Reply> {
        let command = self.command(Instance::First, &self.resource.read);
        self.run("--read-command", command, scope, "").await
    }

    async fn run(
        &self,
        flag: &str,
        mut command: Command,
        scope: &Scope,
        certificate: &str,
    ) -> Result<Reply> {
        let key = scope.as_str().strip_prefix(&self.resource.prefix);
        let key = key.context("a scope lacks the prefix")?;
        let encoded = utf8_percent_encode(key, ESCAPED_IN_URL).to_string();
        command.envs([
            ("DRILL_SCOPE", scope.as_str()),
            ("DRILL_KEY", key),
            ("DRILL_KEY_URL", &encoded),
            ("DRILL_CERTIFICATE", certificate),
        ]);
        let file = tempfile::tempfile_in(self.folder.path())?;
        let shell = Shell::spawn(&mut command, &file, &file)?;
        let ended = timeout(ANSWER_WITHIN, shell.wait()).await;
        self.instances.check()?;
        let output = without_certificate(shell::text_of(&file)?, certificate);
        let Ok(status) = ended else {
            bail!(
                "{flag} did not end within {} s, so its outcome is unknown; it printed {}",
                ANSWER_WITHIN.as_secs(),
                excerpt(&output)
            );
        };
        let status = status?;
        let reply = Reply {
            is_accepted: status.success(),
            output,
            code: status.code(),
        };
        if reply.code.is_some_and(|code| NOT_RUN.contains(&code)) {
            bail!("{flag} could not be run: {}", reply.shown());
        }
        Ok(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shown_output_is_one_short_line_without_the_certificate() {
        let signature = "s".repeat(86);
        let certificate = format!("h.p.{signature}");
        let output = format!("first\r\n{}\n> {certificate}\nlast", "é ".repeat(500));
        let shown = excerpt(&without_certificate(output, &certificate));
        assert!(shown.starts_with("`first é") && shown.ends_with("> h.p.… last`"));
        assert_eq!(shown.chars().count(), shell::SHOWN_CHARS_MAX + 5);
        assert_eq!(excerpt(" \n"), "nothing");
    }
}
