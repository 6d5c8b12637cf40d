//! The pure state machine that issues epochs, and the stored form of all that is replicated.
//!
//! [`apply`] is a function of the state, the entry's id and the batch.
//!
//! | Subject | File | Holds |
//! | --- | --- | --- |
//! | The schema | `lib.rs` | The lists of all kinds of rows and commands. |
//! | | `rows/` | One file for each kind of row: its type, bounds, stored form, key, hash, indexes and load checks. `rows/spent.rs` has the used request ids, `rows/set.rs` and `rows/set_member.rs` the sets that acquires wait for, and `rows/step.rs` the running steps of each run. |
//! | | `rows/record/expiry.rs`, `rows/record/order.rs`, `rows/record/room.rs` | When records and their intents end; the order of a grant's writes; the room that each principal has for them. |
//! | | `commands/` | One file for each kind of command: its type, stored form and effect. |
//! | | `terms.rs`, `attempt.rs` | The bounds of TTL, wait, lock delay and metadata; a session's task and attempt. |
//! | | `wanted.rs` | What an acquire asks for: one scope, or any one of a set. |
//! | | `format.rs`, `rules.rs` | The versions of all that is replicated and stored; the table of what each has added. |
//! | Applying | `batch.rs`, `apply.rs` | The value of one log entry; applying it. |
//! | | `epoch_rule.rs` | How the next epoch is computed. |
//! | | `apply/checks.rs`, `apply/grants.rs` | Checks that commands share; shared steps, such as the handover to the next waiter. |
//! | | `apply/sessions.rs`, `apply/allowance.rs` | Ending a session, or those of a replaced attempt, in as many entries as it takes; how much one entry may end. |
//! | | `apply/history.rs` | Adding grants and their ends to the history. |
//! | | `outcome.rs`, `event.rs` | Results and errors of commands; events for timers, watches and metrics. |
//! | | `quoted.rs`, `quoted/` | Quoting for the audit log, with a Unicode table that no compiler changes. |
//! | The state | `state.rs`, `queries.rs` | [`State`]; reads and paged lists. |
//! | | `signing_keys.rs` | Which keys sign, and when a bundle is due. |
//! | | `load.rs`, `restore.rs`, `restore/operator.rs` | Rebuilding a state from stored rows; what a restore keeps; the operator that it can add. |
//! | What all kinds share | `table.rs`, `command.rs` | The traits of a row and a command, and the macros that join the kinds. |
//! | | `stored.rs`, `hash.rs` | Conversion to and from protobuf; the running hash of the state. |
//! | | `map.rs`, `map/` | The ordered map of all tables and indexes: a B+ tree whose nodes are copied on write. |
//! | Tests | `tests.rs`, `tests/` | Golden bytes, random runs with an oracle, and the runner of the scenario scripts. |
//!
//! # Architecture invariants
//!
//! - **The state machine is pure.** It reads no clock, randomness, unordered map or `Debug` output,
//!   and does no I/O. Time arrives as the batch's `wall_ms`. Otherwise nodes that apply the same log
//!   would have different states.
//! - **A batch is void under any leadership but the one that stamped it** (`apply.rs`).
//! - **No epoch without a known time.** Only `Applying::next_epoch` issues epochs.
//! - **Rows change only through their table** (`table.rs`), so the hash, the indexes and the state
//!   cache always stay in step.
//! - **Stored and hashed bytes never change.** Each kind has a golden test, and a format only adds.
//! - **A node follows the cluster's format, not its own version** (`format.rs`).
//!
//! # Adding something
//!
//! Each kind has one message in the repository's proto/epochd/state/v1/state.proto. It also needs:
//!
//! - **A row:** a file in `rows/` that implements `RowKind` (`table.rs` says which tags to use), and
//!   its two lines in `lib.rs`.
//! - **A command:** a file in `commands/`, and its name in both lists in `lib.rs`. A new result or
//!   error goes into `outcome.rs`.
//!
//! A new row, command or field also needs a new [`Format`], and a [`Rule`] of that format. The kind's
//! `format` method returns the rule's format for each value that uses the new part. Hash a new
//! field only where it is set, as `rows/limits.rs` does.
#![deny(
    clippy::indexing_slicing,
    clippy::as_conversions,
    clippy::wildcard_enum_match_arm
)]
#![cfg_attr(
    test,
    allow(
        clippy::indexing_slicing,
        clippy::as_conversions,
        clippy::wildcard_enum_match_arm,
        reason = "tests may panic"
    )
)]

mod apply;
mod attempt;
mod batch;
mod command;
mod epoch_rule;
mod event;
mod format;
mod hash;
mod load;
mod map;
mod outcome;
mod queries;
mod quoted;
mod restore;
mod rules;
mod signing_keys;
mod state;
mod stored;
mod table;
mod terms;
#[cfg(test)]
mod tests;
mod wanted;

mod rows {
    pub(crate) mod audit;
    pub(crate) mod bundle;
    pub(crate) mod format;
    pub(crate) mod history;
    pub(crate) mod identity_rule;
    pub(crate) mod issuer;
    pub(crate) mod issuer_key;
    pub(crate) mod limits;
    pub(crate) mod node;
    pub(crate) mod offer;
    pub(crate) mod older_intent;
    pub(crate) mod permission;
    pub(crate) mod recent_open;
    pub(crate) mod record;
    pub(crate) mod retired;
    pub(crate) mod rotation;
    pub(crate) mod scope;
    pub(crate) mod session;
    pub(crate) mod set;
    pub(crate) mod set_member;
    pub(crate) mod spent;
    pub(crate) mod statement;
    pub(crate) mod step;
    pub(crate) mod task;
    pub(crate) mod token;
    pub(crate) mod wait;
}

// The tables are listed in the order of a snapshot, which is the order of the rows' key tags.
// Append new tables at the end.
table::tables! {
    sessions: Session(session::SessionState),
    scopes: Scope(scope::ScopeRow),
    spent: Spent(spent::SpentRow),
    waits: Wait(wait::WaitRow),
    records: Record(record::ScopeRecord),
    permissions: Permission(permission::Permission),
    tokens: Token(token::Token),
    limits: Limits(limits::Limits),
    audit: Audit(audit::AuditRecord),
    bundles: Bundle(bundle::BundleRow),
    offers: Offer(offer::OfferRow),
    rotations: Rotation(rotation::RotationRow),
    retired: Retired(retired::RetiredRow),
    statements: Statement(statement::StatementRow),
    nodes: Node(node::NodeRow),
    format: Format(format::FormatRow),
    issuers: Issuer(issuer::TokenIssuer),
    issuer_keys: IssuerKey(issuer_key::IssuerKeyRow),
    identity_rules: IdentityRule(identity_rule::IdentityRule),
    history: History(history::HistoryRow),
    tasks: Task(task::TaskRow),
    recent_opens: RecentOpen(recent_open::RecentOpenRow),
    steps: Step(step::StepRow),
    older_intents: OlderIntent(older_intent::OlderIntentRow),
    set_members: SetMember(set_member::SetMemberRow),
    sets: Set(set::SetRow),
}

/// The commands. Each value is already checked for form; [`apply`] checks it against the state.
pub mod commands {
    mod acquire;
    mod acquire_many;
    mod add_token;
    mod begin_history;
    mod cancel_wait;
    mod change_node;
    mod clear_task;
    mod close;
    mod end_delay;
    mod end_wait;
    mod expire;
    mod grant_permission;
    mod offer_key;
    mod open;
    mod open_and_acquire;
    mod put_bundle;
    mod put_identity_rule;
    mod put_issuer_keys;
    mod put_statement;
    mod raise_format;
    mod release;
    mod remove_identity_rule;
    mod remove_token;
    mod resume;
    mod retire_key;
    mod revoke;
    mod revoke_permission;
    mod rotate_keys;
    mod set_limits;
    mod sweep;
    mod transfer;
    mod transfer_leader;
    mod write_record;

    crate::command::commands! {
        acquire::Acquire, acquire_many::AcquireMany, add_token::AddToken, cancel_wait::CancelWait,
        change_node::ChangeNode, close::Close, end_delay::EndDelay, end_wait::EndWait,
        expire::Expire, grant_permission::GrantPermission, offer_key::OfferKey, open::Open,
        put_bundle::PutBundle, put_statement::PutStatement, raise_format::RaiseFormat,
        release::Release, remove_token::RemoveToken, retire_key::RetireKey, revoke::Revoke,
        revoke_permission::RevokePermission, rotate_keys::RotateKeys, set_limits::SetLimits,
        transfer::Transfer, transfer_leader::TransferLeader, write_record::WriteRecord,
        put_identity_rule::PutIdentityRule, put_issuer_keys::PutIssuerKeys,
        remove_identity_rule::RemoveIdentityRule, begin_history::BeginHistory, sweep::Sweep,
        clear_task::ClearTask, open_and_acquire::OpenAndAcquire, resume::Resume,
    }
}

pub(crate) use self::command::CommandKind;
pub use self::commands::{Command, NodeChange, SCOPES_MAX, Scopes, ScopesError};
pub use self::{apply::*, attempt::*, batch::*, event::*, format::*, hash::*, load::*, outcome::*};
pub use self::{
    queries::*, restore::*, rules::*, signing_keys::*, state::*, stored::*, table::*, terms::*,
    wanted::*,
};
