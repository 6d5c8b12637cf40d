//! Forms a new cluster. It first stores the formation record, then makes the keys, and then
//! delivers each node's data.

use epoch_core::{BundleKey, ClusterId, Incarnation, RootKey};
use epochd_enrolment::FIRST_NODES_MAX;
use epochd_enrolment::messages::{Founding, Identity, ListedNode, MemberKind, Standing};
use epochd_enrolment::secrets::{hash_of, new_token, random};
use uuid::Uuid;

use crate::entries::{OPERATOR_TOKEN, PEER_CA, ROOT_KEY};
use crate::error::{Refusal, Result};
use crate::records::Formation;
use crate::run::{Event, Run};
use crate::survey::{Survey, WaitingNode, check_dialable};

impl Run<'_> {
    /// Enrols each of the cluster's initial voters that is still waiting. Returns whether any was
    /// waiting.
    pub(crate) async fn found(&self, survey: &Survey) -> Result<bool> {
        let formation = match self.store.formation().await? {
            Some(formation) => formation,
            None if survey.running.is_empty() => self.begin_formation(survey).await?,
            None => return Ok(false),
        };
        let Formation {
            cluster_id,
            incarnation,
            ..
        } = formation;
        let is_restored = survey
            .identities()
            .any(|(_, identity)| identity.incarnation != incarnation);
        if is_restored {
            return Ok(false);
        }
        let mut has_enrolled = false;
        for (&node, recorded) in &formation.nodes {
            let mut all = survey.waiting.iter();
            let Some(waiting) = all.find(|waiting| waiting.candidate.keys == recorded.keys) else {
                continue;
            };
            waiting.seen.check_clock()?;
            let place = MemberKind::Founder(node, self.founding(&formation).await?);
            self.prepare_server(survey, waiting).await?;
            let identity = Identity {
                cluster_id,
                incarnation,
                node,
            };
            self.enrol(survey, waiting, identity, place, &[]).await?;
            has_enrolled = true;
        }
        Ok(has_enrolled)
    }

    /// Stores the formation record. Everything that can be checked is checked first, because the
    /// record cannot be undone.
    async fn begin_formation(&self, survey: &Survey) -> Result<Formation> {
        survey.await_all()?;
        for entry in [ROOT_KEY, PEER_CA.certificate, PEER_CA.key, OPERATOR_TOKEN] {
            if self.store.has(entry).await? {
                return Err(Refusal::AllLost(self.store.to_string()).into());
            }
        }
        if self.store.founding().await?.is_some() {
            return Err(Refusal::AllLost(self.store.to_string()).into());
        }
        let candidates = || survey.waiting.iter().map(|node| &node.candidate);
        if !(1..=FIRST_NODES_MAX).contains(&survey.waiting.len()) {
            return Err(Refusal::Count(survey.waiting.len()).into());
        }
        if let [only] = survey.waiting.as_slice() {
            self.check_is_one_node(only).await?;
        }
        survey.check_clocks()?;
        check_dialable(candidates().map(|node| &node.addresses[1]))?;
        for node in &survey.waiting {
            self.prepare_server(survey, node).await?;
        }
        // Check now that a client can be built, before the formation is recorded. Building fails if
        // the client would have to send a token to another host in plaintext.
        self.client_with(survey.seen(), &new_token()?).await?;
        let formation = Formation {
            cluster_id: ClusterId(Uuid::new_v4()),
            incarnation: Incarnation(Uuid::now_v7()),
            nodes: (1..).zip(candidates().cloned()).collect(),
        };
        self.store.settle_formation(formation).await
    }

    /// Checks that the client, peer and admin address of a listed node belong to the same node. The
    /// operator may have given three nodes' client addresses by mistake, because the list for
    /// `--endpoints` has the same syntax.
    async fn check_is_one_node(&self, node: &WaitingNode) -> Result {
        let plain = ListedNode {
            client: node.seen.address(),
            others: None,
        };
        let description = self.courier.describe(&plain).await?.description;
        let Some(Standing::Waiting(own)) = description.map(|node| node.standing) else {
            return Err(node.seen.changed());
        };
        let listed = &node.candidate.addresses;
        let mut peer_and_admin = listed.iter().zip(&own.addresses).skip(1);
        if peer_and_admin.all(|(listed, own)| listed.rsplit(':').next() != own.rsplit(':').next()) {
            return Err(Refusal::CommasBetweenNodes(listed.join(",")).into());
        }
        Ok(())
    }

    /// The cluster's initial data. The first call generates the cluster's keys.
    async fn founding(&self, formation: &Formation) -> Result<Founding> {
        if let Some(founding) = self.store.founding().await? {
            return Ok(founding);
        }
        let cluster_id = formation.cluster_id;
        let new = RootKey::from_seed(cluster_id, formation.incarnation, &random()?)?;
        let stored = self.store.create(ROOT_KEY, &new.to_json()?).await?;
        let root = self.store.parse_root_key(&stored)?;
        if (root.pin().cluster, root.incarnation()) != (cluster_id, formation.incarnation) {
            return Err(self.store.damaged(ROOT_KEY, "it is another cluster's"));
        }
        self.store
            .make_authority(PEER_CA, &format!("epochd peers of {cluster_id}"))
            .await?;
        let token = self.store.make_token(OPERATOR_TOKEN).await?;
        let mut keys = Vec::new();
        for (&node, candidate) in &formation.nodes {
            keys.push(BundleKey {
                node,
                key: candidate.keys.signing.parse()?,
                since_s: 0,
            });
        }
        let terms = self.goal.times.terms(epoch_os::clock::unix_ms() / 1_000);
        let nodes = || formation.nodes.iter();
        let founding = Founding {
            nodes: nodes()
                .map(|(id, node)| (*id, node.addresses.clone()))
                .collect(),
            bundle: root.sign_first(terms, keys)?.to_text(),
            operator: self.goal.operator.clone(),
            token_hash: hash_of(&token),
            format: nodes()
                .map(|(_, node)| node.format)
                .min()
                .unwrap_or_default(),
        };
        (self.report)(Event::Warning(format!(
            "{ROOT_KEY} in {} is the root key. A restore needs it, and anyone who has it can forge \
             certificates: keep it offline once the cluster is formed",
            self.store
        )));
        self.store.settle_founding(founding).await
    }
}
