//! Key material that cannot be printed.
//!
//! Raft and the actor runtime log entries, states and messages with `Debug`, so a plain array would reach the
//! log.

use std::fmt;
use std::ops::Deref;

use serde::{Deserialize, Serialize};

/// A 128-bit key: the cluster secret or the cookie key. Serialized as its 16 bytes.
#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretKey([u8; 16]);

impl SecretKey {
    /// `bytes` must be random.
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }
}

/// For hash functions and ciphers.
impl Deref for SecretKey {
    type Target = [u8; 16];

    fn deref(&self) -> &[u8; 16] {
        &self.0
    }
}

impl fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecretKey(..)")
    }
}

#[cfg(test)]
mod tests {
    use config::ids::NodeName;

    use super::*;
    use crate::State;
    use crate::blob::Blob;
    use crate::codec::encode;
    use crate::command::{Command, Member};
    use crate::idempotency::{IdempotencyChange, IdempotencyKey, StoredResponse};
    use crate::keyring::{KeyHash, KeyringChange};
    use crate::snapshot::{HeadV1, StateBuilder, parts};

    const KEY: SecretKey = SecretKey::new([201; 16]);

    fn found() -> Command {
        let founder = Member { name: NodeName::parse("n1").expect("a name"), address: "n1:1".into() };
        Command::Bootstrap { cluster_id: 1, secret: KEY, founder }
    }

    fn state_after(commands: &[Command]) -> State {
        let mut state = State::default();
        for (index, command) in (1..).zip(commands) {
            state.apply(index, 1, command);
        }
        state
    }

    #[test]
    fn debug_output_of_commands_states_and_snapshots_has_no_secret() {
        let key = IdempotencyKey([1; 32]);
        let secret = || Blob(KEY.to_vec());
        let answer = StoredResponse {
            status: 200,
            headers: vec![("set-cookie".into(), secret())],
            body: Some(secret()),
        };
        let commands = [
            found(),
            Command::Keyring(KeyringChange::RotateCookieKey(KEY)),
            Command::Idempotency(IdempotencyChange::Complete { key, attempt: 1, answer }),
        ];
        let state = state_after(&commands);
        let snapshot = (HeadV1::from(&state), parts(&state).collect::<Vec<_>>());
        let text = format!("{commands:?} {state:?} {snapshot:?} {:?}", KeyHash([201; 32]));
        assert!(!text.contains("201, 201"));
    }

    #[test]
    fn a_rotated_cookie_key_survives_a_snapshot_and_leaves_the_cluster_secret() {
        let rotated = |byte| {
            let change = KeyringChange::RotateCookieKey(SecretKey::new([byte; 16]));
            state_after(&[found(), Command::SetProtocol(crate::PROTOCOL_MAX), Command::Keyring(change)])
        };
        let state = rotated(2);
        let mut rebuilt = StateBuilder::new(HeadV1::from(&state)).expect("a valid head");
        let restored =
            parts(&state).find_map(|part| rebuilt.add(part).expect("a valid part")).expect("a state");
        assert_eq!(restored.keyring().cookie_key(), Some(SecretKey::new([2; 16])));
        assert_eq!(restored.secret(), Some(KEY));
        assert_ne!(state.digest(), rotated(3).digest());
    }

    #[test]
    fn a_key_is_encoded_like_a_plain_array() {
        assert_eq!(encode(&KEY), encode(&[201_u8; 16]));
    }
}
