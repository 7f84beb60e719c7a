//! References to secrets, which each node reads from its own files or environment.

use serde::{Deserialize, Serialize};

use crate::declare::choice;
use crate::kind::{Kind, any_text};
use crate::section::one_key;

choice! {
    /// Where a node finds a secret. The configuration never contains the secret itself.
    #[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
    pub enum SecretSource {
        /// A file on each node. Trailing newlines and blank lines are ignored.
        File(String) = "file": any_text(),
        /// An environment variable of the process on each node.
        Env(String) = "env": any_text(),
    }
}

pub(crate) fn secret_source() -> impl Kind<Value = SecretSource> {
    one_key().named("secret")
}
