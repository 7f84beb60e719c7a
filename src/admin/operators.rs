//! `/v1/operators`: adds, lists and removes the operators who may use the admin API remotely.

use std::sync::Arc;

use api::operators::{
    AddOperatorRequest, CurrentOperator, OperatorAdded, OperatorInfo, OperatorList, OperatorRemoved, Role,
};
use auth::api_key;
use axum::Json;
use axum::extract::{Path, State};
use config::ids::{BadName, IssuerName, TeamName};
use state::keyring::KeyringChange;
use state::keyring::operators::{ExternalCredential, Operator, OperatorChange, OperatorName};
use state::view::View;

use super::access::{Principal, authentication, credentials};
use super::extract::{JsonBody, later, optional_duration};
use super::rejection::AdminRejection;
use super::{AdminState, keys, routes, time};

const IF_UNKNOWN: &str = "Check the result with `quorumgate operator list`.";

#[derive(Debug, thiserror::Error)]
enum OperatorError {
    #[error("A team can only be combined with the role operator.")]
    TeamWithOtherRole,
    #[error("Scopes can only be combined with the role provisioner.")]
    ScopesWithOtherRole,
    #[error(
        "A configuration is on trial, and its rollback could restore other keys for the issuer. Confirm it \
         or roll it back first."
    )]
    TrialInProgress,
    #[error("Operator \"{0}\" already exists. To replace it, run `quorumgate operator remove {0}` first.")]
    NameTaken(String),
    #[error(
        "Operator \"{holder}\" already authenticates with {credential}. Run `quorumgate operator remove \
         {holder}` first."
    )]
    CredentialTaken { holder: String, credential: ExternalCredential },
    #[error("Operator \"{0}\" does not exist. `quorumgate operator list` shows all operators.")]
    NotFound(String),
}

/// Generates a bearer token unless the operator has an external credential.
pub async fn add(
    State(admin): State<Arc<AdminState>>,
    JsonBody(request): JsonBody<AddOperatorRequest>,
) -> Result<Json<OperatorAdded>, AdminRejection> {
    admin.require_cluster()?;

    let team = request.team.as_deref().map(TeamName::parse).transpose().map_err(bad_name("team"))?;
    if team.is_some() && request.role != Role::Operator {
        return Err(AdminRejection::invalid(OperatorError::TeamWithOtherRole));
    }
    let scopes = keys::scopes::normalize_scopes(request.scopes).map_err(AdminRejection::invalid)?;
    if !scopes.is_empty() && request.role != Role::Provisioner {
        return Err(AdminRejection::invalid(OperatorError::ScopesWithOtherRole));
    }

    let valid_for = optional_duration(request.valid_for.as_deref())?;
    let issuer = request.issuer.as_deref().map(IssuerName::parse).transpose().map_err(bad_name("issuer"))?;
    if let Some(issuer) = &issuer {
        authentication::check_issuer(&admin, issuer).map_err(AdminRejection::invalid)?;
    }
    let external = credentials::parse(&request.name, request.certificate, issuer, request.claim)
        .map_err(AdminRejection::invalid)?;
    let name = OperatorName::parse(&request.name).map_err(AdminRejection::invalid)?;
    let (token, hash) = match &external {
        Some(credential) => (None, credentials::hash(credential)),
        None => {
            let token = api_key::generate(admin.world.rng.as_ref());
            let hash = api_key::hash(&token);
            (Some(token), hash)
        }
    };
    let with = external.as_ref().map(ToString::to_string);
    let created = time::of_issue(&admin, valid_for.is_some()).await?;
    let expires = valid_for.map(|valid_for| later(created, valid_for));
    let operator = Operator { name, role: request.role, team, external, hash, created, expires };
    check_conflicts(&admin.replica.view(), &operator).map_err(AdminRejection::conflict)?;

    let warnings = keys::scopes::warnings(&admin.replica.view(), &scopes);
    let change = match operator.role {
        Role::Provisioner => KeyringChange::AddProvisioner(Box::new(operator), scopes),
        _ => KeyringChange::Operator(OperatorChange::Add(operator)),
    };
    let unconfirmed = commit(&admin, change).await?;
    Ok(Json(OperatorAdded { name: request.name, token, with, warnings, unconfirmed }))
}

fn bad_name(kind: &'static str) -> impl FnOnce(BadName) -> AdminRejection {
    move |error| AdminRejection::invalid(format!("The name of the {kind} is not valid: {error}."))
}

fn check_conflicts(view: &View, operator: &Operator) -> Result<(), OperatorError> {
    if matches!(operator.external, Some(ExternalCredential::Claim { .. })) && view.trial.is_some() {
        return Err(OperatorError::TrialInProgress);
    }
    if view.keyring.operator(&operator.name).is_some() {
        return Err(OperatorError::NameTaken(operator.name.as_str().to_owned()));
    }
    match (&operator.external, view.keyring.find_operator(&operator.hash)) {
        (Some(credential), Some(holder)) => Err(OperatorError::CredentialTaken {
            holder: holder.name.as_str().to_owned(),
            credential: credential.clone(),
        }),
        _ => Ok(()),
    }
}

pub async fn remove(
    State(admin): State<Arc<AdminState>>,
    Path(name): Path<String>,
) -> Result<Json<OperatorRemoved>, AdminRejection> {
    let operator = OperatorName::parse(&name).map_err(AdminRejection::invalid)?;
    // The removal is proposed regardless, because this node's view may lag.
    let existed = admin.replica.view().keyring.operator(&operator).is_some();
    let change = KeyringChange::Operator(OperatorChange::Remove(operator));
    let unconfirmed = commit(&admin, change).await?;
    if !existed {
        return Err(AdminRejection::not_found(OperatorError::NotFound(name)));
    }
    Ok(Json(OperatorRemoved { name, unconfirmed }))
}

/// Returns the nodes that did not acknowledge the change.
async fn commit(admin: &AdminState, change: KeyringChange) -> Result<Vec<String>, AdminRejection> {
    let applied = admin.replica.change_keyring(change).await;
    Ok(applied.map_err(|error| AdminRejection::proposal(&error, IF_UNKNOWN))?.unconfirmed)
}

pub async fn whoami(State(admin): State<Arc<AdminState>>, principal: Principal) -> Json<CurrentOperator> {
    let non_voter = admin.replica.is_non_voter();
    let operations = routes::all()
        .into_iter()
        .map(|route| route.description)
        .filter(|it| !non_voter || it.runs_on_non_voters)
        .filter(|it| authentication::is_permitted(&principal, it))
        .filter(|it| admin.controller.is_none() || !it.is_overwritten_by_controller)
        .map(|it| it.id.to_owned())
        .collect();
    let Principal { name, team, role, .. } = principal;
    Json(CurrentOperator { name, role, team: team.map(|team| team.to_string()), non_voter, operations })
}

pub async fn list(State(admin): State<Arc<AdminState>>) -> Json<OperatorList> {
    let keyring = admin.replica.view().keyring.clone();
    let info = |operator: Arc<Operator>| OperatorInfo {
        name: operator.name.as_str().to_owned(),
        role: operator.role,
        team: operator.team.as_ref().map(ToString::to_string),
        with: operator.external.as_ref().map(ToString::to_string),
        scopes: keyring.allowed_scopes(&operator.name).to_vec(),
        made_ms: operator.created.0,
        ends_ms: operator.expires.map(|time| time.0),
    };
    Json(OperatorList { operators: keyring.operators().into_iter().map(info).collect() })
}
