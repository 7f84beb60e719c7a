//! Access control for the Kubernetes controller: its token, the operations that it may call, and those that
//! only it may call.
//!
//! The token is a file and not an operator in the replicated state, so it works before the first revision and
//! after a restore. The controller generates it, so a node must start and serve without the file.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use api::config::{CONTROLLER_NAME, ControllerState};
use api::operators::Role;
use api::{BodyContent, Description};
use auth::secrets::{Secret, SecretError};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tracing::{info, warn};
use world::{BootNs, World};

use super::{Principal, audit, dry_run};
use crate::rejection::AdminRejection;
use crate::{AdminState, routes};

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// How long after its last request the controller counts as connected.
const CONNECTED_FOR: Duration = Duration::from_secs(90);

/// The state of `admin.controller`.
pub struct ControllerAccess {
    token_file: PathBuf,
    /// `None` while the file is missing or invalid.
    token: Mutex<Option<Secret>>,
    last_request: Mutex<Option<BootNs>>,
}

impl ControllerAccess {
    pub fn new(token_file: PathBuf) -> Self {
        Self { token_file, token: Mutex::new(None), last_request: Mutex::new(None) }
    }

    pub(crate) fn state(&self, now: BootNs) -> ControllerState {
        match *self.last_request.lock() {
            Some(last) if now < last.plus(CONNECTED_FOR) => ControllerState::Connected,
            _ => ControllerState::Disconnected,
        }
    }

    /// Follows the token file until it is dropped. Removing the file revokes the token.
    pub(crate) async fn reload_forever(&self, world: &World) {
        let mut has_warned = false;
        loop {
            let (reply, loaded) = oneshot::channel();
            let reader = world.clone();
            let path = self.token_file.clone();
            world.domains.blocking(Box::new(move || drop(reply.send(read_token(&reader, path))))).await;
            if let Ok(loaded) = loaded.await {
                let mut token = self.token.lock();
                match &loaded {
                    Ok(new) if token.as_ref() != Some(new) => info!("loaded admin.controller.token_file"),
                    Err(error) if !has_warned => warn!(%error, "the controller cannot authenticate yet"),
                    _ => {}
                }
                has_warned = loaded.is_err();
                *token = loaded.ok();
            }
            world.clock.sleep(RELOAD_INTERVAL).await;
        }
    }

    fn accepts(&self, headers: &HeaderMap) -> bool {
        let presented =
            headers.get(header::AUTHORIZATION).and_then(|it| it.as_bytes().strip_prefix(b"Bearer "));
        let token = self.token.lock();
        token
            .as_ref()
            .zip(presented)
            .is_some_and(|(token, it)| verify_slices_are_equal(token.expose(), it).is_ok())
    }
}

fn read_token(world: &World, path: PathBuf) -> Result<Secret, SecretError> {
    match world.disk.read(&path) {
        Ok(Some(bytes)) => Secret::from_bytes(bytes),
        Ok(None) => Err(SecretError::FileMissing { path }),
        Err(error) => Err(SecretError::Read { file: path.display().to_string(), error }),
    }
}

/// The middleware of the controller's listener.
pub async fn authenticate(State(admin): State<Arc<AdminState>>, request: Request, next: Next) -> Response {
    let Some(access) = admin.controller.as_ref().filter(|access| access.accepts(request.headers())) else {
        let detail = "The token is not the one in this node's admin.controller.token_file. Kubernetes can \
                      take 90 s to update that file.";
        let challenge = [(header::WWW_AUTHENTICATE, "Bearer")];
        return (challenge, AdminRejection::new(StatusCode::UNAUTHORIZED, detail)).into_response();
    };
    *access.last_request.lock() = Some(admin.world.clock.boot());
    let operation = routes::matched(&request);
    let denied = (!operation.is_open_to_controller).then(|| {
        AdminRejection::forbidden(
            "The controller may only read the status, and manage the configuration, certificates and \
             endpoint sets.",
        )
    });
    // As the only writer, it must also be able to change the issuers that operators log in with.
    let principal = Principal { name: CONTROLLER_NAME.to_owned(), role: Role::Owner, ..Principal::default() };
    audit::handle(&admin, operation, principal, denied, request, next).await
}

/// Rejects an operator's write that the controller would overwrite. The first revision is exempt, because a
/// node without one is not ready.
pub fn reject_other_writer(admin: &AdminState, operation: &Description, uri: &Uri) -> Option<AdminRejection> {
    admin.controller.as_ref()?;

    let is_first_revision = operation.body_content == BodyContent::Configuration
        && uri.query().is_some_and(|query| query.split('&').any(|parameter| parameter == "expected=0"));
    if !operation.is_overwritten_by_controller || is_first_revision || dry_run::is_valid(operation, uri) {
        return None;
    }

    Some(AdminRejection::conflict(
        "The Kubernetes controller manages this cluster's configuration, and would overwrite the change. \
         Change routes and backends with kubectl. For other settings, change the chart's gateway.config, or \
         run `helm rollback`.",
    ))
}
