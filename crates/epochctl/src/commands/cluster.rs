//! `status`, `leader transfer` and `version`.

mod removal;
mod status;
mod view;
mod wiped;

use epoch_proto::v1;

use self::removal::Removal;
pub(crate) use self::removal::blame_removed_node;
pub(crate) use self::status::status;
pub(crate) use self::view::{best_view, require_supported, view_at};
use crate::args::Globals;
use crate::exit::CliResult;
use crate::output::{pairs, remark, remark_if_unknown, table};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum LeaderCommand {
    /// Transfer the leadership. No session is lost, unless disk flushes take a large part of a
    /// session's TTL.
    Transfer {
        /// The id of the voter that should lead. Default: the best candidate.
        #[arg(value_parser = clap::value_parser!(u64).range(1..))]
        node: Option<u64>,
    },
}

impl LeaderCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        let Self::Transfer { node } = self;
        let node = node.unwrap_or_default();
        let request = v1::TransferLeaderRequest { node };
        let answer = cli.client()?.transfer_leader(request).await;
        let advice = "another node may lead now: check with `epochctl status`";
        let answer = answer.map_err(remark_if_unknown(advice))?;
        cli.printer.result(&answer, || match answer.transferred {
            true => format!("node {} leads now", answer.leader),
            false => format!("node {} leads already", answer.leader),
        })
    }
}

#[derive(Debug, clap::Subcommand)]
pub(crate) enum VersionCommand {
    /// Raise the format, by default by one, once every node can read it (for operators). This cannot be
    /// undone: a program that does not know the new format can no longer read the cluster's data.
    ///
    /// Format 6 lets a run's steps resume its grant under new epochs, and keeps all of a record's
    /// intents.
    Raise {
        /// Raise the format step by step, up to this format.
        #[arg(long, value_name = "FORMAT", value_parser = clap::value_parser!(u32).range(1..=255))]
        to: Option<u32>,
    },
}

pub(crate) async fn version(cli: &Globals, command: Option<VersionCommand>) -> CliResult {
    let client = cli.client()?;
    let status = client.status().await?;
    Removal::refuse(cli, &status).await?;
    if let Some(VersionCommand::Raise { to }) = command {
        let is_newest = |node: &v1::Node| {
            node.formats
                .is_some_and(|formats| formats.highest == status.format)
        };
        let steps = u32::from(!status.nodes.iter().all(is_newest));
        let format = to
            .unwrap_or(status.format.saturating_add(steps))
            .max(status.format);
        let cannot_read =
            |node: &&v1::Node| node.formats.is_some_and(|formats| formats.highest < format);
        // A raise cannot be undone. If some node cannot read the target format, request that format
        // directly, so that the cluster refuses before any step is taken.
        let first = match status.nodes.iter().find(cannot_read) {
            Some(_) => format,
            None => status.format.saturating_add(1).min(format),
        };
        let mut answer = v1::RaiseFormatResponse::default();
        for format in first..=format {
            answer = client
                .raise_format(v1::RaiseFormatRequest { format })
                .await?;
        }
        // If the call was retried, its answer may say that nothing was raised although an earlier try
        // raised the format. So also compare with the format from before the call.
        answer.raised |= status.format < format;
        return cli.printer.result(&answer, || match answer.raised {
            true => format!("raised to format {format}"),
            false if steps == 0 => format!("at format {format} already: no node reads a newer one"),
            false => format!("at format {format} already"),
        });
    }
    let reads = |node: &v1::Node| match &node.formats {
        Some(formats) => format!("{} to {}", formats.lowest, formats.highest),
        None => "not heard".to_owned(),
    };
    let head = pairs(&[("format", &status.format)]);
    let nodes = table(
        &status.nodes,
        &[("NODE", &|node| node.id.to_string()), ("READS", &reads)],
    );
    cli.printer
        .result(&status, || format!("{head}\n\n{nodes}"))?;
    let reads_next = |node: &v1::Node| {
        node.formats
            .is_some_and(|formats| formats.highest > status.format)
    };
    if status.nodes.iter().all(reads_next) {
        remark("every node reads a newer format: see `epochctl version raise --help`");
    }
    Ok(())
}
