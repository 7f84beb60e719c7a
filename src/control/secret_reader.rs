//! Reads secrets while the node runs, without letting a disk that hangs block more than one thread.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use auth::secrets::{self, Secret, SecretError};
use config::identity::SecretSource;
use config::upstream::UpstreamTls;
use gateway_io::stream::tls_client::{self, TlsClientError};
use tokio::sync::oneshot;
use tokio::time::timeout;
use world::World;

/// Shorter than the timeout of a peer's query.
const READ_TIMEOUT: Duration = Duration::from_millis(800);

pub type ReadSecret<'a> = &'a dyn Fn(&SecretSource) -> Result<Secret, SecretError>;

/// Cheap to clone.
#[derive(Clone)]
pub struct SecretReader {
    world: World,
    /// The base directory for relative names of secret files.
    folder: PathBuf,
    /// Held for the whole duration of a read.
    reading: Arc<tokio::sync::Mutex<()>>,
}

impl SecretReader {
    pub fn new(world: World, folder: PathBuf) -> Self {
        Self { world, folder, reading: Arc::default() }
    }

    /// Why a connection could not use the files of one of `settings`. `None` also after a timeout.
    pub async fn tls_error(&self, settings: Vec<UpstreamTls>) -> Option<TlsClientError> {
        if settings.is_empty() {
            return None;
        }
        let world = self.world.clone();
        let folder = self.folder.clone();
        self.read(move |_| {
            settings.iter().find_map(|tls| tls_client::check_files(&world, &folder, tls).err())
        })
        .await?
    }

    /// Runs `work` on a blocking thread. `None` after a timeout.
    pub async fn read<T: Send + 'static>(
        &self,
        work: impl FnOnce(ReadSecret<'_>) -> T + Send + 'static,
    ) -> Option<T> {
        let disk = Arc::clone(&self.world.disk);
        let folder = self.folder.clone();
        let (sender, result) = oneshot::channel();
        let read = async {
            let reading = Arc::clone(&self.reading).lock_owned().await;
            let work = move || {
                drop(sender.send(work(&|source| secrets::load(source, &folder, disk.as_ref()))));
                drop(reading);
            };
            self.world.domains.blocking(Box::new(work)).await;
            result.await.ok()
        };
        timeout(READ_TIMEOUT, read).await.ok()?
    }
}
