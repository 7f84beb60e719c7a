//! Authorization that depends on the contents of a request. The operation's [`api::Description`] covers the
//! rest.
//!
//! Only an owner may affect how operators log in, and the operator of a team is confined to that team.

use std::collections::BTreeSet;
use std::time::Duration;

use api::keys::KeyPatch;
use api::monitoring::RequestRecord;
use api::operators::Role;
use api::revocations::RevokeRequest;
use config::gateway::GatewayConfiguration;
use config::ids::{IssuerName, RouteName, TeamName};
use config::units::show_duration;
use state::keyring::Keyring;
use state::keyring::operators::OperatorName;
use state::revisions::{ChangeKind, Trial};
use state::view::View;

use super::team::{self, EndpointComparison, Scope};
use super::{Principal, credentials};
use crate::configuration::source::{self, KeyFiles, VerifiedSource};
use crate::rejection::AdminRejection;

/// Why an operator may not do something.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum AuthorizationError {
    #[error("Changing an issuer that operators log in with requires the role owner.")]
    LoginIssuerChanged,
    #[error(
        "A route would accept the tokens that operators log in with, which would lock them out. This change \
         requires the role owner."
    )]
    LoginIssuerAccepted,
    #[error(
        "This revocation may cover the tokens of issuer \"{0}\", with which operators log in, so it needs \
         the role owner. Limit it to another issuer with --issuer."
    )]
    LoginRevoked(IssuerName),
    #[error("The configuration has a value that is not valid in a configuration file. Send it as YAML.")]
    NotExpressible,
    #[error(
        "Another team or operator has a configuration on trial. Try again after it is confirmed or rolled \
         back."
    )]
    ForeignTrial,
    #[error("Team \"{0}\" has no configuration on trial.")]
    NoOwnTrial(TeamName),
    #[error("Team \"{0}\" already has a configuration on trial. Confirm it, or apply without a trial.")]
    SecondTrial(TeamName),
    #[error(
        "Team \"{team}\" may not start a trial of {}, because a trial blocks the changes of other teams. An \
         owner can allow it with teams.{team}.trial_max.",
        show_duration(*.length)
    )]
    TrialTooLong { team: TeamName, length: Duration },
    #[error("Team \"{team}\" may purge only its own routes, and \"{route}\" is not one of them.")]
    ForeignPurge { team: TeamName, route: RouteName },
    #[error("The role billing can only pause an API key. This change requires the role provisioner.")]
    NotAPause,
    #[error(transparent)]
    Team(#[from] team::Violation),
}

impl From<AuthorizationError> for AdminRejection {
    fn from(denied: AuthorizationError) -> Self {
        Self::forbidden(denied)
    }
}

/// Authorizes a change before the node reads any file or fetches any URL that it names. `document` is that of
/// `source`, with its quotas resolved.
///
/// Returns whether its YAML may be stored. It may not if it names another file for a key that the operator
/// cannot change: the next owner who applies that YAML would load the key from there.
pub fn check_unresolved(
    principal: &Principal,
    view: &View,
    source: &VerifiedSource,
    document: &GatewayConfiguration,
    lasting: ChangeKind,
) -> Result<bool, AuthorizationError> {
    if principal.role == Role::Owner {
        return Ok(true);
    }

    // The files are not read yet, so assume that they hold the active keys and contracts.
    let active_files = if source.key_files().is_empty() {
        KeyFiles::new()
    } else {
        VerifiedSource::active(view).key_files().clone()
    };
    let mut expected = document.clone();
    if let Some(active) = &view.configuration {
        source::copy_resolved_keys(&mut expected.issuers, &active.issuers, &active_files);
        expected.copy_contract_hashes(active);
    }
    check_change(principal, view, &expected, lasting)?;

    // Canonical JSON bypasses the parsers of single values, on which the checks rely.
    if source.text().is_none() && source::verify(&config::export::to_yaml(&expected), &expected).is_none() {
        return Err(AuthorizationError::NotExpressible);
    }

    let login_issuers = credentials::login_issuers(&view.keyring, &expected);
    let is_protected = |name: &IssuerName| {
        principal.team.is_some() || login_issuers.iter().any(|issuer| issuer.name == *name)
    };
    let mut protected_files = source.key_files().iter().filter(|(key, _)| is_protected(&key.0));
    Ok(protected_files.all(|(key, file)| active_files.get(key) == Some(file)))
}

/// The part of authorization that needs DNS. `None`: the operator has no team.
pub fn endpoint_comparison(
    principal: &Principal,
    view: &View,
    document: &GatewayConfiguration,
) -> Option<EndpointComparison> {
    let team = principal.team.as_ref().filter(|_| principal.role != Role::Owner)?;
    let active = view.configuration.clone().unwrap_or_default();
    Some(EndpointComparison::new(&scope_of(team, view), &active, document, &view.endpoint_sets))
}

fn scope_of(team: &TeamName, view: &View) -> Scope {
    let active = view.configuration.clone().unwrap_or_default();
    let operators = view.keyring.operators();
    let other_teams = operators.iter().filter_map(|operator| Some(operator.team.as_ref()?.as_str()));
    Scope::new(team, other_teams, &active)
}

/// A team's operator sees only the paths of the team's own routes, because redaction cannot recognize every
/// secret.
pub fn hide_foreign_paths(principal: &Principal, view: &View, records: &mut [RequestRecord]) {
    let Some(team) = &principal.team else { return };
    let scope = scope_of(team, view);
    for record in records {
        if !record.route.as_ref().is_some_and(|route| scope.owns(route)) {
            record.path = None;
        }
    }
}

/// Support staff can stop a leaked key. They cannot resume one, because another operator may have paused it.
pub fn check_key_patch(principal: &Principal, patch: &KeyPatch) -> Result<(), AuthorizationError> {
    let pause = KeyPatch { paused: Some(true), ..KeyPatch::default() };
    if principal.role < Role::Provisioner && *patch != pause {
        return Err(AuthorizationError::NotAPause);
    }
    Ok(())
}

/// Authorizes purging the cache of `route`.
pub fn check_purge(principal: &Principal, view: &View, route: &RouteName) -> Result<(), AuthorizationError> {
    match &principal.team {
        Some(team) if !scope_of(team, view).owns(route.as_str()) => {
            Err(AuthorizationError::ForeignPurge { team: team.clone(), route: route.clone() })
        }
        _ => Ok(()),
    }
}

/// Authorizes replacing the active configuration with `document`.
pub fn check_change(
    principal: &Principal,
    view: &View,
    document: &GatewayConfiguration,
    lasting: ChangeKind,
) -> Result<(), AuthorizationError> {
    if principal.role == Role::Owner {
        return Ok(());
    }

    let active = view.configuration.clone().unwrap_or_default();
    if let Some(team) = &principal.team {
        let scope = scope_of(team, view);
        check_trial(&scope, view, lasting)?;
        scope.check(&active, document)?;
    }

    let issuers = credentials::login_issuers(&view.keyring, document);
    if issuers != credentials::login_issuers(&view.keyring, &active) {
        return Err(AuthorizationError::LoginIssuerChanged);
    }

    let accepted_now = accepted_issuers(&active);
    let accepted = accepted_issuers(document);
    if issuers.iter().any(|issuer| accepted.contains(&issuer.name) && !accepted_now.contains(&issuer.name)) {
        return Err(AuthorizationError::LoginIssuerAccepted);
    }
    Ok(())
}

fn accepted_issuers(document: &GatewayConfiguration) -> BTreeSet<&IssuerName> {
    document
        .routes
        .iter()
        .filter_map(|route| route.access.credentials())
        .flat_map(|access| &access.issuers)
        .collect()
}

/// The cluster has one trial at a time, so a team needs a grant to start one.
fn check_trial(scope: &Scope, view: &View, lasting: ChangeKind) -> Result<(), AuthorizationError> {
    let team = &scope.grants.name;
    if view.trial.is_some_and(|trial| !is_started_by(team, view, trial)) {
        return Err(AuthorizationError::ForeignTrial);
    }
    let ChangeKind::Trial { within_ms, .. } = lasting else { return Ok(()) };
    if view.trial.is_some() {
        return Err(AuthorizationError::SecondTrial(team.clone()));
    }
    let length = Duration::from_millis(within_ms);
    if scope.grants.trial_max.is_none_or(|max| length > max) {
        return Err(AuthorizationError::TrialTooLong { team: team.clone(), length });
    }
    Ok(())
}

/// Authorizes confirming `trial`.
pub fn check_confirmation(
    principal: &Principal,
    view: &View,
    trial: Option<Trial>,
) -> Result<(), AuthorizationError> {
    match &principal.team {
        Some(team) if !trial.is_some_and(|trial| is_started_by(team, view, trial)) => {
            Err(AuthorizationError::NoOwnTrial(team.clone()))
        }
        _ => Ok(()),
    }
}

fn is_started_by(team: &TeamName, view: &View, trial: Trial) -> bool {
    let author = || {
        let note = view.history.iter().find(|revision| revision.revision == trial.since)?.note.as_ref()?;
        let operator = note.by.split(": ").next()?;
        view.keyring.operator(&OperatorName::parse(operator).ok()?)
    };
    author().is_some_and(|author| author.team.as_ref() == Some(team))
}

/// Authorizes the body of `POST /v1/revocations` for an operator who is not an owner.
pub fn check_revocation(keyring: &Keyring, request: &RevokeRequest) -> Result<(), AuthorizationError> {
    let restores_token = request.token.is_some() && request.undo;
    for login in credentials::token_logins(keyring) {
        let is_covered = match (request.issuer.as_deref(), request.subject.as_deref()) {
            (Some(issuer), _) => issuer == login.issuer.as_str(),
            // The subjects of a group are not known here.
            (None, Some(subject)) => login.subject.is_none_or(|known| known == subject),
            (None, None) => restores_token,
        };
        if is_covered {
            return Err(AuthorizationError::LoginRevoked(login.issuer));
        }
    }
    Ok(())
}
