//! `cluster verify --controller`: keeps a release from removing routes by turning the Kubernetes controller
//! on or off.

use api::config::{ControllerState, Rollout};

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(super) enum ControllerCheck {
    Off,
    On,
    Connected,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ControllerError {
    #[error(
        "This release turns the controller off, which deletes the Services and routes of all its Gateways \
         and Ingresses. Set controller.enabled=true. To turn it off anyway, upgrade with \
         controller.allowRouteLoss=true."
    )]
    InUse,
    #[error(
        "The controller would replace revision {0}, which did not come from this release's gateway.config. \
         First put the output of `quorumgate show` into gateway.config, in an upgrade without the \
         controller. To replace the revision anyway, set controller.allowRouteLoss=true."
    )]
    WouldReplace(u64),
    #[error("The controller has not connected to the cluster. Its log has the reason.")]
    NotConnected,
}

impl ControllerCheck {
    /// `rollout` is `None` if no member responded.
    pub(super) fn evaluate(self, rollout: Option<&Rollout>) -> Result<(), ControllerError> {
        let no_cluster = Rollout::default();
        let rollout = rollout.unwrap_or(&no_cluster);
        let is_on = rollout.controller.is_some();
        // An untracked first revision is the chart's placeholder. A revision without a note is not marked as
        // untracked.
        let is_manual = rollout.revision > 1 && (rollout.untracked || rollout.content_id.is_none());
        match self {
            Self::Off if is_on && rollout.listeners > 0 => Err(ControllerError::InUse),
            Self::On if !is_on && is_manual => Err(ControllerError::WouldReplace(rollout.revision)),
            Self::Connected if rollout.controller != Some(ControllerState::Connected) => {
                Err(ControllerError::NotConnected)
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ControllerCheck::{Connected, Off, On};
    use super::*;

    #[test]
    fn a_switch_passes_only_if_it_removes_no_route() {
        let passes = |rollout: Option<&Rollout>| [Off, On, Connected].map(|it| it.evaluate(rollout).is_ok());
        assert_eq!(passes(None), [true, true, false]);
        let placeholder = Rollout { revision: 1, untracked: true, ..Rollout::default() };
        assert_eq!(passes(Some(&placeholder)), [true, true, false]);
        let without_note = Rollout { revision: 2, ..Rollout::default() };
        assert_eq!(passes(Some(&without_note)), [true, false, false]);
        let mut deployed = Rollout { revision: 2, content_id: Some("1".to_owned()), ..Rollout::default() };
        assert_eq!(passes(Some(&deployed)), [true, true, false]);
        assert_eq!(passes(Some(&Rollout { untracked: true, ..deployed.clone() })), [true, false, false]);
        deployed.controller = Some(ControllerState::Connected);
        assert_eq!(passes(Some(&deployed)), [true; 3]);
        deployed.listeners = 1;
        assert_eq!(passes(Some(&deployed)), [false, true, true]);
    }
}
