//! The structs that are encoded in place of openraft's.
//!
//! Invariant: no field or variant is added, removed or moved. postcard writes them by position, so
//! stored logs and the messages of 0.2.0 would be misread. `peers.json` also has the field names of
//! [`DiskPositionForm`].

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use epoch_core::NodeId;
use openraft::raft::{SnapshotResponse, VoteRequest, VoteResponse};
use openraft::{EntryPayload, Membership};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::Wire;
use crate::type_config::{AppendRequest, AppendResponse, LogEntry, Proposal};
use crate::types::{
    Addresses, AppliedMeta, DiskPosition, LeaderId, LogId, RaftSnapshotMeta, StoredMembership, Vote,
};

/// Declares the form of a struct whose fields are public and have the same names.
macro_rules! form {
    ($form:ident of $value:ty { $($field:ident: $field_form:ty),* $(,)? }) => {
        #[derive(Serialize, Deserialize)]
        #[serde(deny_unknown_fields)]
        pub(crate) struct $form { $($field: $field_form),* }

        impl Wire for $value {
            type Form = $form;

            fn to_form(&self) -> $form {
                $form { $($field: self.$field.to_form()),* }
            }

            fn from_form(form: $form) -> Self {
                Self { $($field: Wire::from_form(form.$field)),* }
            }
        }
    };
}

form!(LeaderIdForm of LeaderId { term: u64, node_id: NodeId });
form!(VoteForm of Vote { leader_id: LeaderIdForm, committed: bool });
form!(LogIdForm of LogId { leader_id: LeaderIdForm, index: u64 });
form!(DiskPositionForm of DiskPosition { vote: Option<LeaderIdForm>, last: Option<LogIdForm> });
form!(EntryForm of LogEntry { log_id: LogIdForm, payload: PayloadForm });
form!(AddressesForm of Addresses { client: String, peer: String, admin: String });
form!(AppliedForm of AppliedMeta {
    last_log_id: Option<LogIdForm>,
    membership: StoredMembershipForm,
});
form!(AppendRequestForm of AppendRequest {
    vote: VoteForm,
    prev_log_id: Option<LogIdForm>,
    entries: Vec<EntryForm>,
    leader_commit: Option<LogIdForm>,
});
form!(VoteRequestForm of VoteRequest<NodeId> { vote: VoteForm, last_log_id: Option<LogIdForm> });
form!(VoteResponseForm of VoteResponse<NodeId> {
    vote: VoteForm,
    vote_granted: bool,
    last_log_id: Option<LogIdForm>,
});
form!(SnapshotMetaForm of RaftSnapshotMeta {
    last_log_id: Option<LogIdForm>,
    last_membership: StoredMembershipForm,
    snapshot_id: String,
});
form!(SnapshotResponseForm of SnapshotResponse<NodeId> { vote: VoteForm });

#[derive(Serialize, Deserialize)]
pub(crate) enum PayloadForm {
    Blank,
    Batch(Bytes),
    Membership(MembershipForm),
}

impl Wire for EntryPayload<crate::type_config::TypeConfig> {
    type Form = PayloadForm;

    fn to_form(&self) -> PayloadForm {
        match self {
            Self::Blank => PayloadForm::Blank,
            Self::Normal(batch) => PayloadForm::Batch(batch.0.clone()),
            Self::Membership(membership) => PayloadForm::Membership(membership.to_form()),
        }
    }

    fn from_form(form: PayloadForm) -> Self {
        match form {
            PayloadForm::Blank => Self::Blank,
            PayloadForm::Batch(batch) => Self::Normal(Proposal(batch)),
            PayloadForm::Membership(membership) => Self::Membership(Wire::from_form(membership)),
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct MembershipForm {
    /// One set of voters, or two sets during a membership change.
    voters: Vec<BTreeSet<NodeId>>,
    nodes: Vec<(NodeId, AddressesForm)>,
}

impl Wire for Membership<NodeId, Addresses> {
    type Form = MembershipForm;

    fn to_form(&self) -> MembershipForm {
        MembershipForm {
            voters: self.get_joint_config().clone(),
            nodes: self
                .nodes()
                .map(|(id, node)| (*id, node.to_form()))
                .collect(),
        }
    }

    fn from_form(form: MembershipForm) -> Self {
        let nodes: Vec<(NodeId, Addresses)> = Wire::from_form(form.nodes);
        Self::new(form.voters, nodes.into_iter().collect::<BTreeMap<_, _>>())
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredMembershipForm {
    log_id: Option<LogIdForm>,
    membership: MembershipForm,
}

impl Wire for StoredMembership {
    type Form = StoredMembershipForm;

    fn to_form(&self) -> StoredMembershipForm {
        StoredMembershipForm {
            log_id: self.log_id().to_form(),
            membership: self.membership().to_form(),
        }
    }

    fn from_form(form: StoredMembershipForm) -> Self {
        Self::new(
            Wire::from_form(form.log_id),
            Wire::from_form(form.membership),
        )
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) enum AppendResponseForm {
    Success,
    PartialSuccess(Option<LogIdForm>),
    Conflict,
    HigherVote(VoteForm),
}

impl Wire for AppendResponse {
    type Form = AppendResponseForm;

    fn to_form(&self) -> AppendResponseForm {
        match self {
            Self::Success => AppendResponseForm::Success,
            Self::PartialSuccess(matched) => AppendResponseForm::PartialSuccess(matched.to_form()),
            Self::Conflict => AppendResponseForm::Conflict,
            Self::HigherVote(vote) => AppendResponseForm::HigherVote(vote.to_form()),
        }
    }

    fn from_form(form: AppendResponseForm) -> Self {
        match form {
            AppendResponseForm::Success => Self::Success,
            AppendResponseForm::PartialSuccess(last) => Self::PartialSuccess(Wire::from_form(last)),
            AppendResponseForm::Conflict => Self::Conflict,
            AppendResponseForm::HigherVote(vote) => Self::HigherVote(Wire::from_form(vote)),
        }
    }
}

impl Serialize for DiskPosition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.to_form().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for DiskPosition {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        DiskPositionForm::deserialize(deserializer).map(Self::from_form)
    }
}

/// Implements `Wire` for types that are encoded as they are.
macro_rules! plain {
    ($($value:ty),*) => {$(
        impl Wire for $value {
            type Form = Self;

            fn to_form(&self) -> Self {
                self.to_owned()
            }

            fn from_form(form: Self) -> Self {
                form
            }
        }
    )*};
}

plain!(u64, bool, String);

impl<T: Wire> Wire for Option<T> {
    type Form = Option<T::Form>;

    fn to_form(&self) -> Self::Form {
        self.as_ref().map(T::to_form)
    }

    fn from_form(form: Self::Form) -> Self {
        form.map(T::from_form)
    }
}

impl<T: Wire> Wire for Vec<T> {
    type Form = Vec<T::Form>;

    fn to_form(&self) -> Self::Form {
        self.iter().map(T::to_form).collect()
    }

    fn from_form(form: Self::Form) -> Self {
        form.into_iter().map(T::from_form).collect()
    }
}

impl<A: Wire, B: Wire> Wire for (A, B) {
    type Form = (A::Form, B::Form);

    fn to_form(&self) -> Self::Form {
        (self.0.to_form(), self.1.to_form())
    }

    fn from_form(form: Self::Form) -> Self {
        (A::from_form(form.0), B::from_form(form.1))
    }
}
