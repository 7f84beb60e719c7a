//! What the translations of one base configuration share.

use std::sync::Arc;

use auth::tls::stored::InvalidCertificate;
use config::gateway::GatewayConfiguration;

use crate::budget::Budget;
use crate::certificate::Certificate;
use crate::hosts::ReservedHosts;
use crate::input::Settings;
use crate::memo::Memo;
use crate::policy::{Policy, PolicyError};
use crate::validation::{InvalidRoute, RouteTemplate, RouteValidator};

pub(crate) struct Installation {
    pub(crate) settings: Settings,
    pub(crate) validator: RouteValidator,
    pub(crate) reserved: ReservedHosts,
    pub(crate) public_policy: Arc<Policy>,
    pub(crate) budget: Budget,
    pub(crate) memos: Memos,
}

#[derive(Default)]
pub(crate) struct Memos {
    pub routes: Memo<Result<Arc<RouteTemplate>, InvalidRoute>>,
    pub policies: Memo<Result<Arc<Policy>, PolicyError>>,
    pub certificates: Memo<Result<Arc<Certificate>, Arc<InvalidCertificate>>>,
}

impl Installation {
    pub(crate) fn new(base: GatewayConfiguration, settings: Settings) -> Self {
        let validator = RouteValidator::new(base);
        Self {
            settings,
            reserved: ReservedHosts::new(&validator.base.teams),
            public_policy: Arc::new(Policy::public(&validator)),
            budget: Budget::new(&validator.base),
            validator,
            memos: Memos::default(),
        }
    }
}
