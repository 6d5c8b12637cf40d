//! Recognises the intent ids that epochd's client libraries generate. An id's format tells the
//! gateway who chose it. Packages of version 0.2.0 also generate ids for unnamed writes: their workers
//! still run during an upgrade, and ledgers keep their calls.

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the step name from a task's intent id, which [`epoch_core::Task::intent`] builds. The
/// step name may be empty.
fn task_step(id: &str) -> Option<&str> {
    let rest = id.strip_prefix("task:")?;
    let (task, step) = rest.split_once(':').unwrap_or((rest, ""));
    is_hex(task, 32).then_some(step)
}

/// Whether the id is a task's intent id. All scopes of a job share such an id.
pub(crate) fn is_of_task(id: &str) -> bool {
    task_step(id).is_some()
}

/// Whether a package of version 0.2.0 generated this id, for a call that its user did not name.
pub(crate) fn is_generated(id: &str) -> bool {
    if let Some(random) = id.strip_prefix("guess:") {
        return is_hex(&random.replace('-', ""), 32);
    }
    let step: Vec<_> = task_step(id).unwrap_or_default().split(':').collect();
    match step[..] {
        ["post", digest, _count] => is_hex(digest, 16),
        ["tool", digest, _count] => is_hex(digest, 64),
        _ => false,
    }
}

/// Whether such a package generated this id for the second or a later one of a task's equal calls.
pub(crate) fn is_later_count(id: &str) -> bool {
    is_of_task(id) && is_generated(id) && !id.ends_with(":1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_id_is_not_taken_for_a_librarys() {
        let task = epoch_core::Task::parse("job").unwrap();
        let of_task = |step: &str| String::from(task.intent(step).unwrap());
        for (id, expected) in [
            (of_task(""), (true, false)),
            (of_task("post:7:1"), (true, false)),
            (of_task("post:0123456789abcdef:2"), (true, true)),
            (of_task(&format!("tool:{}:1", "a".repeat(64))), (true, true)),
            (format!("guess:{}", uuid::Uuid::max()), (false, true)),
            ("guess:42".to_owned(), (false, false)),
            ("task:42:charge".to_owned(), (false, false)),
        ] {
            assert_eq!((is_of_task(&id), is_generated(&id)), expected, "{id}");
        }
    }
}
