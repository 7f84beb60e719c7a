//! Membership changes: `/v1/cluster/leave`, `/v1/cluster/replace`, and their progress in `/v1/status`.

use std::sync::Arc;

use api::cluster::{
    FinishedOperation, JoinState, LeaveRequest, MembershipStatus, OperationResult, OperationStarted,
    ReplaceRequest, RunningOperation,
};
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use cluster::replica::{Ended, LeaveState, OperationError, Progress, Replica, Report};
use config::ids::NodeName;
use serde::de::DeserializeOwned;
use state::members::Operation;
use state::view::View;

use super::AdminState;
use super::rejection::AdminRejection;

type Accepted = Result<(StatusCode, Json<OperationStarted>), AdminRejection>;

/// Starts removing a member. The body may be empty.
pub async fn leave(State(state): State<Arc<AdminState>>, body: String) -> Accepted {
    let request =
        if body.is_empty() { LeaveRequest::default() } else { parse_body(&body, r#"{"node": NAME}"#)? };
    let node = request.node.map_or_else(|| Ok(state.name.clone()), |node| parse_name(&node))?;
    accepted(state.replica.leave(&node).await)
}

pub async fn replace(State(state): State<Arc<AdminState>>, body: String) -> Accepted {
    let request: ReplaceRequest = parse_body(&body, r#"{"old": NAME, "new": NAME}"#)?;
    accepted(state.replica.replace(&parse_name(&request.old)?, &parse_name(&request.new)?).await)
}

fn parse_body<T: DeserializeOwned>(body: &str, expected: &str) -> Result<T, AdminRejection> {
    serde_json::from_str(body)
        .map_err(|error| AdminRejection::invalid(format!("{error}; the body must be {expected}")))
}

fn parse_name(name: &str) -> Result<NodeName, AdminRejection> {
    NodeName::parse(name).map_err(AdminRejection::invalid)
}

fn accepted(result: Result<Report, OperationError>) -> Accepted {
    let report = result.map_err(|error| {
        let status = match &error {
            OperationError::NoLeader => StatusCode::SERVICE_UNAVAILABLE,
            OperationError::Timeout => StatusCode::GATEWAY_TIMEOUT,
            OperationError::Busy(_) | OperationError::Unsafe(_) => StatusCode::CONFLICT,
            OperationError::Unknown(_) => StatusCode::NOT_FOUND,
        };
        AdminRejection::new(status, error)
    })?;
    let started = OperationStarted {
        id: report.begun,
        operation: report.operation.map(running_on_leader),
        finished: report.ended.into_iter().rev().map(finished_on_leader).collect(),
    };
    Ok((StatusCode::ACCEPTED, Json(started)))
}

/// The membership operations according to the leader's report, or to this node's view if there is no report.
pub fn membership(replica: &Replica, view: &View, report: Option<&Report>) -> MembershipStatus {
    let finished =
        view.ended.iter().rev().map(|ended| finished_in_view(&ended.operation, ended.failed.clone()));
    let is_removed = *replica.leave_states().borrow() == LeaveState::Removed;
    let joining = replica
        .join_refusal()
        .map(JoinState::Refused)
        .or_else(|| replica.join_status().map(JoinState::Pending));

    match (report, view.operation.as_ref()) {
        // A removed node gets no more reports from the leader. Its own removal is the last operation that it
        // knows.
        (_, Some(removal)) if is_removed => MembershipStatus {
            operation: None,
            finished: std::iter::once(finished_in_view(removal, None)).chain(finished).collect(),
            joining: None,
        },
        (Some(report), _) => MembershipStatus {
            operation: report.operation.clone().map(running_on_leader),
            finished: report.ended.iter().rev().cloned().map(finished_on_leader).collect(),
            joining,
        },
        (None, operation) => MembershipStatus {
            operation: operation.map(running_in_view),
            finished: finished.collect(),
            joining,
        },
    }
}

fn running_on_leader(progress: Progress) -> RunningOperation {
    RunningOperation {
        id: progress.id,
        kind: progress.kind,
        node: progress.node,
        replacement: progress.by,
        step: Some(progress.step),
        since_ms: Some(progress.since_ms),
        replicated_index: progress.entries.map(|(replicated, _)| replicated),
        target_index: progress.entries.map(|(_, target)| target),
    }
}

fn running_in_view(operation: &Operation) -> RunningOperation {
    RunningOperation {
        id: operation.id,
        kind: operation.change.kind().to_owned(),
        node: operation.node.to_string(),
        replacement: operation.by.as_ref().map(ToString::to_string),
        ..RunningOperation::default()
    }
}

fn finished_on_leader(ended: Ended) -> FinishedOperation {
    let result = ended.failed.map_or(OperationResult::Done, OperationResult::Failed);
    FinishedOperation { id: ended.id, kind: ended.kind, node: ended.node, replacement: ended.by, result }
}

fn finished_in_view(operation: &Operation, failure: Option<String>) -> FinishedOperation {
    let RunningOperation { id, kind, node, replacement, .. } = running_in_view(operation);
    let result = failure.map_or(OperationResult::Done, OperationResult::Failed);
    FinishedOperation { id, kind, node, replacement, result }
}
