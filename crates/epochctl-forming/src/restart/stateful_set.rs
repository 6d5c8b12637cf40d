//! The calls to Kubernetes about one StatefulSet and its pods. The Helm chart's Roles list them.

use epoch_core::error_chain;
use reqwest::{RequestBuilder, StatusCode};
use serde_json::{Value, json};

use super::rollout::{Pod, Rollout};
use crate::api_server::ApiServer;
use crate::error::{FormError, Result};

#[derive(Debug)]
pub(super) struct StatefulSet {
    name: String,
    api: ApiServer,
}

impl StatefulSet {
    pub(super) fn in_pod(name: &str) -> Result<Self> {
        Ok(Self {
            name: name.to_owned(),
            api: ApiServer::in_pod().map_err(|error| FormError::Local(error.into()))?,
        })
    }

    pub(super) async fn inspect(&self) -> Result<Rollout> {
        let set = self.expect(self.api.client.get(self.url())).await?;
        let (spec, revision) = (&set["spec"], &set["status"]["updateRevision"]);
        // Until the controller has seen the new template, `revision` is that of the previous one.
        if set["status"]["observedGeneration"] != set["metadata"]["generation"] {
            let why = format!("Kubernetes has not yet seen the change of {}", self.name);
            return Err(FormError::Unfinished(why));
        }
        let (Some(replicas), Some(service)) =
            (spec["replicas"].as_u64(), spec["serviceName"].as_str())
        else {
            return Err(failure(StatusCode::OK, &set));
        };
        let mut pods = Vec::new();
        for ordinal in 0..replicas {
            let name = format!("{}-{ordinal}", self.name);
            let object = match self.send(self.api.client.get(self.pod_url(&name))).await? {
                (StatusCode::OK, object) if object["kind"] == "Pod" => object,
                (StatusCode::NOT_FOUND, answer) if answer["details"]["name"] == name => Value::Null,
                (status, answer) => return Err(failure(status, &answer)),
            };
            let node = format!("{name}.{service}.{}.svc", self.api.namespace).parse();
            let node = node.map_err(|why| FormError::Local(Box::new(why)))?;
            pods.push(Pod::of(name, node, &object, revision));
        }
        let settle_s = spec["minReadySeconds"].as_u64().unwrap_or_default();
        Ok(Rollout { pods, settle_s })
    }

    /// Deletes the pod, so that the controller creates it anew. Fails if the pod has changed since it
    /// was inspected.
    pub(super) async fn stop(&self, pod: &Pod) -> Result {
        let options = json!({ "preconditions": {
            "uid": pod.metadata["uid"],
            "resourceVersion": pod.metadata["resourceVersion"],
        }});
        let url = self.pod_url(&pod.name);
        // Evict a ready pod, so that the disruption budget keeps a drain from stopping another pod
        // at the same moment. The budget would not let two pods that are both down be mended.
        let request = match pod.is_ready() {
            true => self.api.client.post(url + "/eviction").json(&json!({
                "apiVersion": "policy/v1",
                "kind": "Eviction",
                "metadata": { "name": pod.name },
                "deleteOptions": options,
            })),
            false => self.api.client.delete(url).json(&options),
        };
        self.expect(request).await.map(drop)
    }

    fn url(&self) -> String {
        let path = format!("statefulsets/{}", self.name);
        self.api.url("apis/apps/v1", &path)
    }

    fn pod_url(&self, name: &str) -> String {
        self.api.url("api/v1", &format!("pods/{name}"))
    }

    async fn expect(&self, request: RequestBuilder) -> Result<Value> {
        match self.send(request).await? {
            (status, object) if status.is_success() => Ok(object),
            (status, answer) => Err(failure(status, &answer)),
        }
    }

    async fn send(&self, request: RequestBuilder) -> Result<(StatusCode, Value)> {
        let answer = self.api.send(request).await;
        answer.map_err(|error| FormError::Unfinished(error_chain(&error)))
    }
}

/// Every failure is tried again. Even a refusal may pass, because a Role takes effect with a delay.
fn failure(status: StatusCode, answer: &Value) -> FormError {
    let message = answer["message"].as_str().unwrap_or("no reason given");
    FormError::Unfinished(format!("Kubernetes answers {status}: {message}"))
}
