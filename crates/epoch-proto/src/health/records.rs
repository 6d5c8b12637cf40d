//! Findings about the room for records.

use super::finding::finding;
use crate::rough_size;
use crate::v1::{Finding, RecordUsage, StatusResponse};

const CLEAR: &str = "find them with `epochctl record list`, and delete old ones with \
                     `epochctl record clear --prefix PREFIX`";

pub(super) fn findings(status: &StatusResponse) -> impl Iterator<Item = Finding> {
    status.records_near_limit.iter().map(near_limit)
}

fn near_limit(usage: &RecordUsage) -> Finding {
    let whose = match (usage.of.as_str(), &usage.principal) {
        (_, Some(principal)) => format!("the records of {principal}"),
        ("principal", None) => "another principal's records".to_owned(),
        _ => "records".to_owned(),
    };
    let used = rough_size(usage.bytes);
    let taken = format!("{whose} take {used} of {}", rough_size(usage.bytes_max));
    let prevent = match usage.of.as_str() {
        "principal" => {
            "write new ones with a ttl, or raise `--record-bytes` with `epochctl permission limits`"
        }
        _ => "write new ones with a ttl",
    };
    if usage.deleted_bytes > usage.bytes / 2 {
        let problem = format!(
            "{taken}, mostly for the intents of deleted ones; at the limit, the oldest of those \
             intents are forgotten early"
        );
        return finding("record_intents_near_limit", problem, prevent);
    }
    finding(
        "records_near_limit",
        format!("{taken}; a write that would exceed that is refused"),
        format!("{CLEAR}; {prevent}"),
    )
}
