//! `epochctl object` on a folder or a bucket. Each entry is an object.

use std::fs;

use anyhow::Result;
use epoch_core::{Epoch, Incarnation, Scope};
use epoch_guard::conformance::{Change, Request, State};
use epoch_tests::command_line::run;
use epoch_tests::s3::{BUCKET, S3Server};
use serde::Deserialize;
use tokio::process::Command;

use super::adapter::{Epochctl, Store, entry_name};
use super::pauses::Pauses;

pub(super) struct Objects<'a> {
    epochctl: &'a Epochctl,
    url: String,
    server: Option<S3Server>,
}

#[derive(Deserialize)]
struct Listed {
    revision: u64,
    fence: Option<ListedFence>,
    objects: Vec<ListedObject>,
}

#[derive(Deserialize)]
struct ListedFence {
    incarnation: Incarnation,
    epoch: Epoch,
}

#[derive(Deserialize)]
struct ListedObject {
    key: String,
    revision: u64,
}

impl<'a> Objects<'a> {
    pub(super) fn folder(epochctl: &'a Epochctl) -> Result<Self> {
        let folder = epochctl.new_path();
        fs::create_dir(&folder)?;
        Ok(Self {
            epochctl,
            url: format!("file://{}", folder.display()),
            server: None,
        })
    }

    pub(super) async fn seaweedfs(epochctl: &'a Epochctl) -> Result<Self> {
        Ok(Self {
            epochctl,
            url: format!("s3://{BUCKET}/prefix"),
            server: Some(S3Server::seaweedfs().await?),
        })
    }

    /// Runs a command that only reads, without pauses.
    async fn print(&self, subcommand: &str, scope: &Scope, key: Option<&str>) -> Result<String> {
        let mut command = self.epochctl.command(subcommand)?;
        command
            .args(["--scope", scope.as_str(), &self.url])
            .args(key);
        let output = run(command.envs(self.server.iter().flat_map(S3Server::env))).await?;
        output.exits(0, &[]).map(|()| output.stdout)
    }

    async fn list(&self, scope: &Scope) -> Result<Listed> {
        let json = self.print("-o json object list", scope, None).await?;
        Ok(serde_json::from_str(&json)?)
    }
}

impl Store for Objects<'_> {
    const FAILURE: &'static str = "cannot read the content";

    async fn prepare(&self, request: &Request) -> Result<(Command, Pauses)> {
        let (subcommand, args) = match request.write.as_ref().map(|it| (it, it.change)) {
            None => ("object advance", Vec::new()),
            Some((write, Change::Append)) => {
                let file = self.epochctl.new_file(&write.payload)?;
                (
                    "object put",
                    vec![entry_name(write), file.display().to_string()],
                )
            }
            // Make the upload fail: `/proc/self/mem` can be opened, but its first read fails,
            // because nothing is mapped at address 0.
            Some((write, Change::AppendAndFail)) => (
                "object put",
                vec![entry_name(write), "/proc/self/mem".into()],
            ),
            Some((_, Change::Clear)) => {
                let objects = self.list(&request.scope).await?.objects.into_iter();
                ("object delete", objects.map(|it| it.key).collect())
            }
        };
        let mut command = self.epochctl.sending(subcommand, request)?;
        command.arg(&self.url).args(args);
        match &self.server {
            Some(server) => Pauses::at_requests(command, server).await,
            None => Pauses::at_system_calls(&command, &self.epochctl.new_path()),
        }
    }

    async fn read(&self, scope: &Scope) -> Result<State> {
        let (mut listed, mut entries) = (self.list(scope).await?, Vec::new());
        listed.objects.sort_by_key(|object| object.revision);
        for object in &listed.objects {
            entries.push(self.print("object get", scope, Some(&object.key)).await?);
        }
        Ok(State {
            fence: listed.fence.map(|it| (it.incarnation, it.epoch)),
            revision: listed.revision,
            entries,
        })
    }
}
