//! `/v1/contracts`: reads the OpenAPI contracts of a revision. They change with the configuration.

use std::sync::Arc;

use api::config::RevisionQuery;
use api::contracts::ContractList;
use axum::Json;
use axum::extract::{Path, Query, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use config::gateway::GatewayConfiguration;
use control::revisions;
use openapi::contract::store;
use state::view::View;

use super::AdminState;
use super::rejection::AdminRejection;

pub async fn list(
    State(admin): State<Arc<AdminState>>,
    Query(query): Query<RevisionQuery>,
) -> Result<Json<ContractList>, AdminRejection> {
    Ok(Json(ContractList { contracts: configuration(&admin.replica.view(), query)?.contract_hashes() }))
}

pub async fn get(
    State(admin): State<Arc<AdminState>>,
    Path(name): Path<String>,
    Query(query): Query<RevisionQuery>,
) -> Result<Response, AdminRejection> {
    let view = admin.replica.view();
    let contract =
        configuration(&view, query)?.contracts.into_iter().find(|contract| contract.name.as_str() == name);
    let contract = contract
        .ok_or_else(|| AdminRejection::not_found(format!("The revision has no contract {name:?}.")))?;
    let text = store::read(&view.contracts, &contract).map_err(AdminRejection::conflict)?;
    Ok(([(header::CONTENT_TYPE, "application/json")], text).into_response())
}

fn configuration(view: &View, query: RevisionQuery) -> Result<GatewayConfiguration, AdminRejection> {
    let revision = revisions::find(view, query.revision).map_err(AdminRejection::not_found)?;
    Ok(revisions::parse(revision).map_err(AdminRejection::conflict)?.document)
}
