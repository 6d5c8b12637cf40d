//! The pure state machine that issues epochs, and the stored form of all that is replicated.
//!
//! [`apply`] is a function of the state, the entry's log position and the batch. It reads no clock,
//! randomness or unordered map and does no I/O, so all nodes that apply the same log have the same
//! state. Time arrives as the batch's `wall_ms`.
//!
//! This file lists the schema. Each kind of row or command has one file in `rows/` or `commands/`,
//! one message in `proto/epochd/state/v1/state.proto`, and its entry here.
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
mod signing_keys;
mod state;
mod stored;
mod table;
mod terms;
#[cfg(test)]
mod tests;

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
    pub(crate) mod permission;
    pub(crate) mod record;
    pub(crate) mod retired;
    pub(crate) mod rotation;
    pub(crate) mod scope;
    pub(crate) mod session;
    pub(crate) mod spent;
    pub(crate) mod statement;
    pub(crate) mod token;
    pub(crate) mod wait;
}

// In the order of a snapshot, which is the order of the rows' key tags: append new ones.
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
}

/// The commands. Each value is already checked for form; [`apply`] checks it against the state.
pub mod commands {
    mod acquire;
    mod acquire_many;
    mod add_token;
    mod begin_history;
    mod cancel_wait;
    mod change_node;
    mod close;
    mod end_delay;
    mod end_wait;
    mod expire;
    mod grant_permission;
    mod offer_key;
    mod open;
    mod put_bundle;
    mod put_identity_rule;
    mod put_issuer_keys;
    mod put_statement;
    mod raise_format;
    mod release;
    mod remove_identity_rule;
    mod remove_token;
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
    }
}

pub(crate) use self::command::CommandKind;
pub use self::commands::{Command, NodeChange, SCOPES_MAX, Scopes, ScopesError};
pub use self::{apply::*, batch::*, event::*, format::*, hash::*, load::*, outcome::*};
pub use self::{queries::*, restore::*, signing_keys::*, state::*, stored::*, table::*, terms::*};
