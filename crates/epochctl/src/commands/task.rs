//! `task`: shows and clears a task's highest attempt.

use epoch_core::{Principal, Task};
use epoch_proto::v1;

use crate::args::Globals;
use crate::exit::CliResult;
use crate::output::{pairs, remark, remark_if_unknown};
use crate::times;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum TaskCommand {
    /// Show a task's highest attempt.
    Get(TaskArgs),
    /// Forget a task's highest attempt, so that its numbers can start over (for operators).
    ///
    /// The command is refused while the task has sessions. Afterwards any attempt is accepted, even an
    /// old one.
    Clear(TaskArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct TaskArgs {
    /// The task's name.
    task: Task,
    /// The principal that owns the task, if that is not you (for operators).
    #[arg(long)]
    principal: Option<Principal>,
}

impl TaskCommand {
    pub(crate) async fn run(self, cli: &Globals) -> CliResult {
        match self {
            Self::Get(args) => args.get(cli).await,
            Self::Clear(args) => args.clear(cli).await,
        }
    }
}

impl TaskArgs {
    async fn get(self, cli: &Globals) -> CliResult {
        let request = v1::GetTaskRequest {
            task: self.task.to_string(),
            principal: self.principal.clone().map(String::from),
        };
        let state = cli.client()?.get_task(request).await?;
        cli.printer.result(&state, || task_text(&state))?;
        if state.attempt == 0 {
            self.remark_on_principal();
        }
        Ok(())
    }

    async fn clear(self, cli: &Globals) -> CliResult {
        let request = v1::ClearTaskRequest {
            task: self.task.to_string(),
            principal: self.principal.clone().map(String::from),
        };
        let failed =
            remark_if_unknown("the outcome is unknown; see `epochctl task get`".to_owned());
        let answer = cli.client()?.clear_task(request).await.map_err(failed)?;
        cli.printer.result(&answer, || match answer.cleared {
            true => "cleared",
            false => "nothing was cleared: no attempt of this task is known",
        })?;
        if !answer.cleared {
            self.remark_on_principal();
        }
        Ok(())
    }

    /// Suggests `--principal`. An operator who finds no task has most likely forgotten that flag, and
    /// so has searched only their own tasks.
    fn remark_on_principal(&self) {
        if self.principal.is_none() {
            remark("each principal has its own tasks; for another one's, give --principal");
        }
    }
}

fn task_text(state: &v1::TaskState) -> String {
    if state.attempt == 0 {
        return "no attempt of this task is known".to_owned();
    }
    let kept_until = state.kept_until_ms.map_or("-".to_owned(), |ms| {
        times::moment(ms, epoch_os::clock::unix_ms())
    });
    pairs(&[
        ("task", &state.task),
        ("attempt", &state.attempt),
        ("sessions", &state.sessions),
        ("kept until", &kept_until),
    ])
}
