//! Decides which users of the machine may use the loopback listener, whose callers have the role owner.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use api::cluster::STATUS;
use api::meta::GET_METRICS;
use axum::http::Method;
use tokio::sync::OnceCell;
use tokio::time::timeout;
use world::{LocalUser, Net, Stream};

use crate::{console, health};

/// The group of the Debian package's service.
const GROUP: &str = "quorumgate";
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum UntrustedUser {
    #[error(
        "The loopback admin port accepts only root, the node's user and the group {GROUP}, but this request is \
         from user {uid}. Use sudo, or join the group with `sudo usermod -aG {GROUP} $USER`."
    )]
    NotInGroup { uid: u32 },
    #[error(
        "The loopback admin port accepts only root, the node's user and the group {GROUP}, and the node cannot \
         identify the user of this connection: {0}. Run the command on the node, or use `admin.https`."
    )]
    Unidentified(String),
}

/// The user at the other end of one connection.
pub struct LocalCaller {
    net: Arc<dyn Net>,
    user: io::Result<LocalUser>,
    /// Looked up when a request first needs it, so a probe or a scrape never does.
    is_in_group: OnceCell<bool>,
}

impl LocalCaller {
    pub async fn identify(net: Arc<dyn Net>, stream: &dyn Stream) -> Self {
        let user = in_time(net.peer_user(stream)).await;
        Self { net, user, is_in_group: OnceCell::new() }
    }

    pub async fn authorize(&self, method: &Method, path: &str) -> Result<(), UntrustedUser> {
        if is_open_to_all(method, path) {
            return Ok(());
        }
        let uid = match &self.user {
            Ok(LocalUser::Privileged) => return Ok(()),
            Ok(LocalUser::Other { uid }) => *uid,
            Err(error) => return Err(UntrustedUser::Unidentified(error.to_string())),
        };

        match self.is_in_group.get_or_try_init(|| self.look_up_group(uid)).await {
            Ok(true) => Ok(()),
            Ok(false) => Err(UntrustedUser::NotInGroup { uid }),
            Err(error) => Err(UntrustedUser::Unidentified(error.to_string())),
        }
    }

    async fn look_up_group(&self, uid: u32) -> io::Result<bool> {
        Ok(in_time(self.net.user_groups(uid)).await?.iter().any(|group| group == GROUP))
    }
}

/// Monitoring agents run as their own users, `cluster join` reads the status, and the console's files must
/// load to show why its requests fail.
fn is_open_to_all(method: &Method, path: &str) -> bool {
    let is_open = health::PROBES.contains(&path)
        || [GET_METRICS.description().path, STATUS.description().path].contains(&path)
        || console::has(path);
    is_open && matches!(*method, Method::GET | Method::HEAD)
}

async fn in_time<T>(lookup: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    timeout(LOOKUP_TIMEOUT, lookup).await?
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::net::SocketAddr;

    use world::{BoxFuture, Listener, Share};

    use super::*;

    const MEMBER: u32 = 1_000;
    const OUTSIDER: u32 = 1_001;
    /// The directory service never responds for this user.
    const STALLED: u32 = 1_002;

    /// `None`: the lookup fails.
    struct Machine(Option<LocalUser>);

    impl Net for Machine {
        fn connect<'a>(&'a self, _: &'a str, _: u16) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
            unreachable!("nothing connects")
        }

        fn bind(&self, _: SocketAddr, _: Share) -> io::Result<Box<dyn Listener>> {
            unreachable!("nothing listens")
        }

        fn peer_user<'a>(&'a self, _: &'a dyn Stream) -> BoxFuture<'a, io::Result<LocalUser>> {
            Box::pin(std::future::ready(self.0.ok_or_else(|| io::Error::other("no such socket"))))
        }

        fn user_groups(&self, uid: u32) -> BoxFuture<'_, io::Result<Vec<String>>> {
            let group = match uid {
                MEMBER => GROUP,
                OUTSIDER => "quorumgate-readers",
                _ => return Box::pin(std::future::pending()),
            };
            Box::pin(std::future::ready(Ok(vec!["staff".to_owned(), group.to_owned()])))
        }
    }

    async fn send(user: Option<LocalUser>, method: &Method, path: &str) -> Result<(), UntrustedUser> {
        let (stream, _) = tokio::io::duplex(1);
        LocalCaller::identify(Arc::new(Machine(user)), &stream).await.authorize(method, path).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_change_needs_a_user_who_is_known_to_be_trusted() {
        let create_key = |user| send(user, &Method::POST, "/v1/keys");
        let other = |uid| Some(LocalUser::Other { uid });

        assert_matches!(create_key(Some(LocalUser::Privileged)).await, Ok(()));
        assert_matches!(create_key(other(MEMBER)).await, Ok(()));
        assert_matches!(create_key(other(OUTSIDER)).await, Err(UntrustedUser::NotInGroup { uid: OUTSIDER }));
        assert_matches!(create_key(other(STALLED)).await, Err(UntrustedUser::Unidentified(_)));
        assert_matches!(create_key(None).await, Err(UntrustedUser::Unidentified(_)));
    }

    #[tokio::test]
    async fn other_users_read_only_probes_metrics_and_the_status() {
        let mut open = Vec::new();
        for operation in crate::routes::all().into_iter().map(|route| route.description) {
            if send(None, operation.method, operation.path).await.is_ok() {
                open.push(operation.path);
            }
        }
        assert_eq!(open, ["/v1/status", "/metrics"]);

        assert_matches!(send(None, &Method::GET, "/readyz/startup").await, Ok(()));
        assert_matches!(send(None, &Method::GET, "/v1/overview/live").await, Err(_));
    }
}
