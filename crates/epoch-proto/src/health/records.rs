//! Findings about the room for records.

use super::finding::finding;
use crate::rough_size;
use crate::v1::{Finding, RecordUsage, StatusResponse};

/// From this format on, principals have limits, and deleted records make room for new ones.
const FORMAT_WITH_LIMITS: u32 = 4;
const CLEAR: &str = "find them with `epochctl record list`, and delete old ones with \
                     `epochctl record clear --prefix PREFIX`";

pub(super) fn findings(status: &StatusResponse) -> impl Iterator<Item = Finding> {
    let usages = status.records_near_limit.iter();
    usages.map(|usage| near_limit(usage, status.format))
}

fn near_limit(usage: &RecordUsage, format: u32) -> Finding {
    let whose = match (usage.of.as_str(), &usage.principal) {
        (_, Some(principal)) => format!("the records of {principal}"),
        ("principal", None) => "another principal's records".to_owned(),
        _ => "records".to_owned(),
    };
    let used = rough_size(usage.bytes);
    let taken = format!("{whose} take {used} of {}", rough_size(usage.bytes_max));
    let prevent = match usage.of.as_str() {
        _ if format < FORMAT_WITH_LIMITS => {
            "after `epochctl version raise --to 4`, records can expire, and deleted ones make room"
        }
        "principal" => {
            "write new ones with a ttl, or raise `--record-bytes` with `epochctl permission limits`"
        }
        _ => "write new ones with a ttl",
    };
    if format >= FORMAT_WITH_LIMITS && usage.deleted_bytes > usage.bytes / 2 {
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
