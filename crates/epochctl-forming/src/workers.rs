//! Tokens and permissions for workers. Each is given only once, so a later run does not restore
//! what an operator has taken away. If a worker's prefix is narrowed, the wider permission that an
//! earlier run gave is taken back.

use epoch_client::Client;
use epoch_core::Reason;
use epoch_proto::v1;
use epochd_enrolment::secrets::hash_of;

use crate::entries::OPERATOR_TOKEN;
use crate::error::{Refusal, Result};
use crate::goal::Worker;
use crate::records::Fact;
use crate::run::{Event, Run};
use crate::survey::Survey;

const TOKEN_LABEL: &str = "form";
const OPERATOR_VERBS: [&str; 3] = ["operate", "read", "revoke"];
const VERBS: [&str; 2] = ["acquire", "read"];

impl Run<'_> {
    /// Turns permissions on in a cluster that `epochd init` has made without an operator.
    pub(crate) async fn turn_permissions_on(&self, client: &Client) -> Result {
        let name = self.goal.operator.as_str();
        self.add_token(client, name, OPERATOR_TOKEN).await?;
        let request = v1::GrantPermissionRequest {
            principal: name.to_owned(),
            prefix: Some(String::new()),
            verbs: OPERATOR_VERBS.map(str::to_owned).into(),
        };
        client.grant_permission(request).await?;
        self.changed(format!(
            "turned permissions on: {name} operates with {OPERATOR_TOKEN}"
        ));
        Ok(())
    }

    pub(crate) async fn admit_workers(&self, client: &Client) -> Result {
        for worker in &self.goal.workers {
            self.permit(client, worker).await?;
        }
        for worker in &self.goal.workers {
            self.take_back_wider(client, worker).await?;
            self.give_token(client, worker).await?;
        }
        Ok(())
    }

    async fn permit(&self, client: &Client, worker: &Worker) -> Result {
        let name = worker.principal.as_str();
        let prefix = &worker.prefix;
        let (is_given, next) = self.permission_record(name, prefix).await?;
        if is_given {
            return Ok(());
        }
        let held = principal(client, name).await?.permissions;
        if held.iter().any(|permission| allows(permission, "operate")) {
            return Err(Refusal::WorkerOperates(name.to_owned()).into());
        }
        give_prefix(client, worker, &held).await?;
        self.store.remember(next).await?;
        self.changed(format!(
            "let {name} acquire the scopes that begin with {prefix:?}"
        ));
        Ok(())
    }

    /// Takes back what earlier runs have permitted on a prefix that is wider than the worker's.
    async fn take_back_wider(&self, client: &Client, worker: &Worker) -> Result {
        let name = worker.principal.as_str();
        let held = principal(client, name).await?.permissions;
        for permission in self.unlisted(worker, &held) {
            let prefix = &permission.prefix;
            if !worker.prefix.starts_with(prefix)
                || !self.store.knows(Fact::Permitted(name, prefix)).await?
            {
                continue;
            }
            // Keep the listed scopes that only this permission covers. After a restore, the cluster
            // may lack a narrower permission that the store has recorded as given.
            let covered = self.goal.workers.iter().filter(|listed| {
                listed.principal == worker.principal && listed.prefix.starts_with(prefix)
            });
            for listed in covered {
                give_prefix(client, listed, &held).await?;
            }
            // Record the change first. If the run is killed in between, or a restore brings the
            // permission back, the next run still finds the permission in the cluster.
            if let (true, next) = self.permission_record(name, prefix).await? {
                self.store.remember(next).await?;
            }
            set_verbs(client, name, prefix, other_verbs(permission)).await?;
            self.changed(format!(
                "took back {name}'s permission for the scopes that begin with {prefix:?}; the \
                 scopes that it holds stay held, until you `epochctl revoke` them"
            ));
        }
        Ok(())
    }

    /// The permissions by which the worker may acquire scopes that no `--worker` gives it.
    fn unlisted<'p>(&self, worker: &Worker, held: &'p [v1::Permission]) -> Vec<&'p v1::Permission> {
        let is_listed = |permission: &v1::Permission| {
            self.goal.workers.iter().any(|listed| {
                listed.principal == worker.principal
                    && permission.prefix.starts_with(&listed.prefix)
            })
        };
        held.iter()
            .filter(|permission| allows(permission, "acquire") && !is_listed(permission))
            .collect()
    }

    /// Returns whether the last change that a run made was to give this permission, and the fact that
    /// records the next change.
    async fn permission_record<'f>(
        &self,
        name: &'f str,
        prefix: &'f str,
    ) -> Result<(bool, Fact<'f>)> {
        let mut next = Fact::Permitted(name, prefix);
        let mut changes = 0;
        while self.store.knows(next).await? {
            changes += 1;
            next = Fact::PermissionChanged(name, prefix, changes);
        }
        Ok((changes % 2 == 1, next))
    }

    async fn give_token(&self, client: &Client, worker: &Worker) -> Result {
        let name = worker.principal.as_str();
        if !self.store.knows(Fact::TokenAdded(name)).await? {
            let entry = worker.token_entry();
            self.add_token(client, name, &entry).await?;
            self.store.remember(Fact::TokenAdded(name)).await?;
            self.changed(format!("gave {name} the token in {entry}"));
        }
        Ok(())
    }

    /// Adds a token to the cluster. The token is in the key store before it becomes valid, and
    /// repeating this changes nothing.
    async fn add_token(&self, client: &Client, name: &str, entry: &str) -> Result {
        let hash = hash_of(&self.store.make_token(entry).await?);
        let labelled = |label| v1::AddTokenRequest {
            principal: name.to_owned(),
            label,
            hash: hash.clone(),
            ttl: None,
        };
        let mut added = client.add_token(labelled(TOKEN_LABEL.to_owned())).await;
        // The cluster may have a token from a key store that was lost. Keep that token, because
        // workers still use it.
        if added
            .as_ref()
            .is_err_and(|error| error.reason() == Some(Reason::RequestIdReused))
        {
            let label = format!("{TOKEN_LABEL}-{hash:.8}");
            added = client.add_token(labelled(label)).await;
        }
        Ok(added.map(drop)?)
    }

    /// Warns if a worker has lost the token or the permission that it was given. An operator or a
    /// restore may have removed them. Also warns if the worker may acquire other scopes.
    pub(crate) async fn check_worker(
        &self,
        survey: &Survey,
        client: &Client,
        worker: &Worker,
    ) -> Result {
        let name = worker.principal.as_str();
        let known = principal(client, name).await?;
        if known.tokens.is_empty() || self.is_token_refused(survey, worker).await? {
            (self.report)(Event::Warning(format!(
                "the token in {} is no longer valid, and is not added again: if {name} needs one, \
                 see `epochctl permission token add`",
                worker.token_entry()
            )));
        }
        let covers = |permission: &v1::Permission| {
            worker.prefix.starts_with(&permission.prefix) && allows(permission, "acquire")
        };
        if !known.permissions.iter().any(covers) {
            (self.report)(Event::Warning(format!(
                "{name} may no longer acquire under {:?}, and is not permitted again: see `epochctl \
                 permission grant`",
                worker.prefix
            )));
        }
        for permission in self.unlisted(worker, &known.permissions) {
            (self.report)(Event::Warning(format!(
                "{name} may also acquire the scopes that begin with {:?}, which no --worker names: \
                 to end that, see `epochctl permission revoke`",
                permission.prefix
            )));
        }
        Ok(())
    }

    /// Returns true if the worker's stored token fails to authenticate the worker to the cluster.
    /// The operator may have replaced that token, or moved it out of the key store to the worker. A
    /// token that is missing from the store does not count as refused.
    async fn is_token_refused(&self, survey: &Survey, worker: &Worker) -> Result<bool> {
        let Some(token) = self.store.read(&worker.token_entry()).await? else {
            return Ok(false);
        };
        let token = epoch_core::trimmed(&token);
        let Ok(client) = self.client_with(survey.seen(), token).await else {
            // The operator's client was built successfully with the same options. So this failure
            // means that the stored text is not a valid token.
            return Ok(true);
        };
        match client.who_am_i(v1::WhoAmIRequest::default()).await {
            Ok(caller) => Ok(caller.principal() != worker.principal.as_str()),
            Err(error) if error.reason() == Some(Reason::Unauthenticated) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }
}

fn allows(permission: &v1::Permission, verb: &str) -> bool {
    permission.verbs.iter().any(|held| held == verb)
}

/// The permission's verbs that only an operator gives.
fn other_verbs(permission: &v1::Permission) -> Vec<String> {
    let mut verbs = permission.verbs.clone();
    verbs.retain(|verb| !VERBS.contains(&verb.as_str()));
    verbs
}

/// Replaces the principal's permission on `prefix`. Without verbs, removes that permission.
async fn set_verbs(client: &Client, name: &str, prefix: &str, verbs: Vec<String>) -> Result {
    let principal = name.to_owned();
    let prefix = Some(prefix.to_owned());
    if verbs.is_empty() {
        let request = v1::RevokePermissionRequest { principal, prefix };
        client.revoke_permission(request).await?;
    } else {
        let request = v1::GrantPermissionRequest {
            principal,
            prefix,
            verbs,
        };
        client.grant_permission(request).await?;
    }
    Ok(())
}

/// Lets the worker acquire and read under its prefix. `held` are its permissions so far.
async fn give_prefix(client: &Client, worker: &Worker, held: &[v1::Permission]) -> Result {
    // Keep the existing verbs, because a new permission replaces the one with the same prefix.
    let same = held
        .iter()
        .find(|permission| permission.prefix == worker.prefix);
    let mut verbs = same.map(other_verbs).unwrap_or_default();
    verbs.extend(VERBS.map(str::to_owned));
    set_verbs(client, worker.principal.as_str(), &worker.prefix, verbs).await
}

/// Returns a principal's tokens and permissions. Both are empty if the cluster does not know the
/// principal.
async fn principal(client: &Client, name: &str) -> Result<v1::Principal> {
    let all = client.list_all(v1::ListPermissionsRequest::default());
    let mut known = all.await?.principals.into_iter();
    Ok(known
        .find(|known| known.principal == name)
        .unwrap_or_default())
}
