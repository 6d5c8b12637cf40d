//! This file reports how close the remembered tasks are to their limits, in the status.

use std::cmp::Reverse;

use epoch_core::Principal;
use epoch_proto::v1;
use epochd_machine::{State, tasks_max};

use super::record_room::{NEAR_LIMIT_PERCENT, REPORTED_MAX};

/// How full the cluster's limit is, in percent. `None` below 1 percent.
pub(super) fn cluster_percent(state: &State) -> Option<u32> {
    let percent = state.total_retried_tasks() * 100 / tasks_max(state.format());
    u32::try_from(percent).ok().filter(|percent| *percent > 0)
}

/// Lists the owners whose limits are nearly full. Every caller gets the same entries, and so the
/// same health verdict, but does not see other tenants' names.
pub(super) fn near_limit(state: &State, caller: Option<&Principal>) -> Vec<v1::TaskUsage> {
    let may_see = |principal: &&Principal| caller == Some(principal) || state.may_operate(caller);
    let count = |tasks: usize| u32::try_from(tasks).unwrap_or(u32::MAX);
    let mut near = Vec::new();
    for owner in state.task_owners() {
        let tasks = state.retried_tasks(owner);
        let limit = state.task_limit(owner);
        // Once the cluster has permissions, nobody can add to the tasks without a principal.
        let can_grow = owner.is_some() || state.is_open();
        if can_grow && tasks * 100 >= limit * NEAR_LIMIT_PERCENT {
            near.push(v1::TaskUsage {
                of: owner
                    .as_ref()
                    .map_or("anonymous", |_| "principal")
                    .to_owned(),
                principal: owner.as_ref().filter(may_see).map(Principal::to_string),
                tasks: count(tasks),
                tasks_max: count(limit),
            });
        }
    }
    near.sort_by_key(|usage| {
        Reverse(u64::from(usage.tasks) * 100 / u64::from(usage.tasks_max.max(1)))
    });
    near.truncate(REPORTED_MAX);
    near
}
