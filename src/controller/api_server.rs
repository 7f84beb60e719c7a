//! Single requests to the Kubernetes API server, each with a timeout.

use std::error::Error;
use std::time::Duration;

use http::{Method, header};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde::Deserialize;
use serde::de::DeserializeOwned;

pub const JSON: &str = "application/json";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum KubeError {
    #[error("the API server responded with {code}: {message}")]
    Status { code: u16, message: String },
    #[error("the namespace is being deleted")]
    NamespaceTerminating,
    #[error("the API server did not respond in time")]
    TimedOut,
    #[error("the API server's response is not valid: {0}")]
    InvalidResponse(#[from] serde_json::Error),
    #[error("cannot reach the API server: {}", root_cause(.0.as_ref()))]
    Transport(Box<dyn Error + Send + Sync>),
    #[error("found neither a service account nor a kubeconfig: {0}")]
    NoCredentials(Box<kube::config::InferConfigError>),
}

fn root_cause<'a>(error: &'a (dyn Error + 'static)) -> &'a (dyn Error + 'static) {
    error.source().map_or(error, root_cause)
}

impl From<kube::Error> for KubeError {
    fn from(error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status)
                if status
                    .details
                    .iter()
                    .flat_map(|it| &it.causes)
                    .any(|it| it.reason == "NamespaceTerminating") =>
            {
                Self::NamespaceTerminating
            }
            kube::Error::Api(status) => Self::Status { code: status.code, message: status.message },
            kube::Error::SerdeError(error) => error.into(),
            error => Self::Transport(error.into()),
        }
    }
}

pub struct ApiServer(kube::Client);

impl ApiServer {
    /// Uses the kubeconfig, or else the pod's service account.
    pub async fn connect() -> Result<Self, KubeError> {
        Self::new(kube::Config::infer().await.map_err(|error| KubeError::NoCredentials(error.into()))?)
    }

    pub fn new(mut config: kube::Config) -> Result<Self, KubeError> {
        config.connect_timeout = Some(CONNECT_TIMEOUT);
        // Callers retry with current data.
        config.default_retry = false;
        Ok(Self(config.try_into()?))
    }

    pub fn client(&self) -> kube::Client {
        self.0.clone()
    }

    /// Returns the body of a successful response.
    pub async fn send(
        &self,
        method: Method,
        path: &str,
        content_type: &str,
        body: Vec<u8>,
    ) -> Result<String, KubeError> {
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header(header::CONTENT_TYPE, content_type)
            .header(header::USER_AGENT, concat!("quorumgate-controller/", env!("CARGO_PKG_VERSION")))
            .body(body)
            .map_err(kube::Error::HttpError)?;
        let response = tokio::time::timeout(REQUEST_TIMEOUT, Box::pin(self.0.request_text(request))).await;
        Ok(response.map_err(|_| KubeError::TimedOut)??)
    }

    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, KubeError> {
        Ok(serde_json::from_str(&self.send(Method::GET, path, JSON, Vec::new()).await?)?)
    }

    /// A reference to a ConfigMap, with which Kubernetes deletes an object when the ConfigMap is deleted.
    pub async fn owner(&self, namespace: &str, name: &str) -> Result<OwnerReference, KubeError> {
        #[derive(Deserialize)]
        struct ConfigMap {
            metadata: kube::core::ObjectMeta,
        }
        let owner: ConfigMap = self.get(&format!("/api/v1/namespaces/{namespace}/configmaps/{name}")).await?;
        Ok(OwnerReference {
            api_version: "v1".to_owned(),
            kind: "ConfigMap".to_owned(),
            name: name.to_owned(),
            uid: owner.metadata.uid.unwrap_or_default(),
            ..OwnerReference::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_terminating_namespace_is_not_mistaken_for_a_missing_right() {
        let error = |json| KubeError::from(kube::Error::Api(serde_json::from_str(json).expect("a status")));
        let terminating = r#"{"code": 403, "details": {"causes": [{"reason": "NamespaceTerminating"}]}}"#;
        assert_matches!(error(terminating), KubeError::NamespaceTerminating);
        assert_matches!(error(r#"{"code": 403}"#), KubeError::Status { code: 403, .. });
    }
}
