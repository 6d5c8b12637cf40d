//! Tasks: opening a session as an attempt of a task, and reading and clearing a task.

use std::time::Duration;

use epoch_core::{AttemptNumber, Principal, Reason, Task};
use epoch_proto::v1;
use epochd_machine::commands::ClearTask;
use epochd_machine::{AttemptTerms, CommandError, Rule, State, TaskKey, TaskRetention, Verb};
use tokio::time::Instant;

use crate::auth::access::AccessTarget;
use crate::auth::needs::Needs;
use crate::context::Api;
use crate::error::{ApiError, Result};
use crate::fields::parse::{self, InField as _};
use crate::rpcs;
use crate::transport::forward::forward_unless_leader;

/// How often an Open checks whether the scopes of the task's lower attempts are free.
const FREED_POLL: Duration = Duration::from_millis(10);
/// How long an Open waits for the scopes of lower attempts to be freed. Nobody renews the new
/// session meanwhile, so this is below the shortest TTL.
const FREED_WITHIN: Duration = Duration::from_millis(500);

impl Api {
    /// Parses the task and attempt number of an Open. A request must give both or neither.
    pub(super) fn parse_attempt(&self, request: &v1::OpenRequest) -> Result<Option<AttemptTerms>> {
        match (&request.task, request.attempt) {
            (None, None) if request.forget_attempt => Err(ApiError::field(
                "forget_attempt",
                "it needs a task and the number of its attempt",
            )),
            (None, None) => Ok(None),
            (Some(_), None) => Err(ApiError::field(
                "attempt",
                "a task needs the number of its attempt, from 1",
            )),
            (None, Some(_)) => Err(ApiError::field(
                "task",
                "an attempt needs the name of its task",
            )),
            (Some(task), Some(number)) => Ok(Some(AttemptTerms {
                task: Task::parse(task).in_field("task")?,
                number: AttemptNumber::new(number).in_field("attempt")?,
                retention: self.retention_for(request),
            })),
        }
    }

    /// Below [`Rule::FORGOTTEN_ATTEMPTS`], each attempt is remembered, which only takes room.
    fn retention_for(&self, request: &v1::OpenRequest) -> TaskRetention {
        match request.forget_attempt && self.node.state.read().follows(Rule::FORGOTTEN_ATTEMPTS) {
            true => TaskRetention::NONE,
            false => self.node.task_retention,
        }
    }

    /// Waits until the scopes of the task's lower attempts are free, so that the caller can acquire
    /// them. Freeing takes further log entries only if those attempts held many scopes. Fails if a
    /// higher attempt has replaced `own` meanwhile.
    pub(super) async fn await_replacement(&self, task: &TaskKey, own: AttemptNumber) -> Result<()> {
        let until = Instant::now() + FREED_WITHIN;
        while self.node.state.read().is_freeing_scopes_of(task) {
            if Instant::now() >= until {
                let why = "the scopes of this task's earlier sessions are still being freed; to wait for \
                           that, open again with the same open_id";
                return Err(ApiError::verbatim(Reason::NoQuorum, why.to_owned()));
            }
            tokio::time::sleep(FREED_POLL).await;
        }
        match self.node.state.read().highest_attempt(task) {
            Some(highest) if highest > own => Err(CommandError::AttemptReplaced { highest }.into()),
            Some(_) | None => Ok(()),
        }
    }

    /// Reads a task's highest attempt. Reading another principal's task needs `operate`.
    pub(crate) async fn get_task(&self, request: v1::GetTaskRequest) -> Result<v1::TaskState> {
        let task = Task::parse(&request.task).in_field("task")?;
        let named = parse::optional("principal", request.principal.as_deref())?;
        forward_unless_leader!(self, request);
        let mut rpc = rpcs::GET_TASK;
        if named.is_some() && named != self.principal(&self.node.state.read()) {
            rpc.needs = Needs::Verb(Verb::Operate);
        }
        self.admit(rpc, AccessTarget::Nothing)?;
        self.confirm_read(rpc, AccessTarget::Nothing).await?;
        let state = self.node.state.read();
        let owner = named.or_else(|| self.callers_name_for(&state, &task));
        let key = TaskKey::new(owner.as_ref(), &task);
        Ok(v1::TaskState {
            task: request.task,
            attempt: state.highest_attempt(&key).map_or(0, AttemptNumber::get),
            sessions: u32::try_from(state.sessions_of_task(&key).count()).unwrap_or(u32::MAX),
            kept_until_ms: state.task_kept_until_ms(&key),
        })
    }

    /// Forgets a task's highest attempt, so that its attempts can be numbered from 1 again.
    pub(crate) async fn clear_task(
        &self,
        request: v1::ClearTaskRequest,
    ) -> Result<v1::ClearTaskResponse> {
        let task = Task::parse(&request.task).in_field("task")?;
        let named = parse::optional("principal", request.principal.as_deref())?;
        forward_unless_leader!(self, request);
        let by = self.admit(rpcs::CLEAR_TASK, AccessTarget::Nothing)?;
        let principal = named.or_else(|| self.callers_name_for(&self.node.state.read(), &task));
        let clear = ClearTask {
            by,
            task: TaskKey::new(principal.as_ref(), &task),
            name: task,
        };
        let cleared = self.operate(clear).await?;
        Ok(v1::ClearTaskResponse { cleared })
    }

    /// Returns the principal under which the caller opened this task's sessions. In a cluster without
    /// permissions, the result is `None` if the sessions' holder name does not belong to the caller.
    fn callers_name_for(&self, state: &State, task: &Task) -> Option<Principal> {
        let has_task = |who: &Principal| {
            state
                .highest_attempt(&TaskKey::new(Some(who), task))
                .is_some()
        };
        self.principal(state)
            .filter(|who| !state.is_open() || has_task(who))
    }
}
