//! Online backups.

use bytes::Bytes;
use schemars::{Schema, SchemaGenerator, json_schema};

use super::operators::Role;
use super::{EmptyBody, NoQuery, Operation, Payload};

/// A `POST`, because it is audited and needs more than the role that may read.
pub const CREATE_BACKUP: Operation<NoQuery, EmptyBody, BackupFile> = Operation::post(
    "createBackup",
    "/v1/cluster/backup",
    "Download a consistent backup of the replicated state, which includes secrets.",
    Role::Owner,
);

/// The contents of a backup file. The server and the CLI stream it instead of building this value.
#[derive(Clone)]
pub struct BackupFile(pub Bytes);

impl BackupFile {
    pub const MEDIA_TYPE: &str = "application/octet-stream";
}

impl Payload for BackupFile {
    fn media_type(&self) -> &'static str {
        Self::MEDIA_TYPE
    }

    fn encode(&self) -> Bytes {
        self.0.clone()
    }

    fn decode(body: &[u8]) -> Result<Self, serde_json::Error> {
        Ok(Self(Bytes::copy_from_slice(body)))
    }

    fn content(_: &mut SchemaGenerator) -> Vec<(&'static str, Schema)> {
        vec![(Self::MEDIA_TYPE, json_schema!({"type": "string", "format": "binary"}))]
    }
}
