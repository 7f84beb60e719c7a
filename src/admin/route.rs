//! Binds handlers to the operations of [`api`].

use std::sync::Arc;

use api::{Description, Operation, Payload, Query};
use axum::Json;
use axum::handler::Handler;
use axum::http::StatusCode;
use axum::routing::{MethodFilter, MethodRouter, on};

use super::AdminState;

/// An operation and its handler.
pub struct Route {
    pub description: Description,
    pub handler: MethodRouter<Arc<AdminState>>,
}

/// Binds a handler that returns the operation's response type, as `Json<R>` or `(StatusCode, Json<R>)`,
/// optionally in a `Result`.
pub fn route<Q: Query, B: Payload, R: Payload, T: 'static, Args>(
    operation: &Operation<Q, B, R>,
    handler: impl Handler<T, Arc<AdminState>> + Returns<R, Args>,
) -> Route {
    unchecked_route(operation, handler)
}

/// Binds a handler that builds its response itself, because it is not JSON or needs headers.
pub fn unchecked_route<Q: Query, B: Payload, R: Payload, T: 'static>(
    operation: &Operation<Q, B, R>,
    handler: impl Handler<T, Arc<AdminState>>,
) -> Route {
    let description = operation.description();
    let filter = MethodFilter::try_from(description.method.clone()).expect("a standard method");
    Route { description, handler: on(filter, handler) }
}

/// A response whose body on success is an `R`.
pub trait Carries<R> {}

impl<R> Carries<R> for Json<R> {}
impl<R> Carries<R> for (StatusCode, Json<R>) {}
impl<R, T: Carries<R>, E> Carries<R> for Result<T, E> {}

/// An async function whose output [`Carries`] an `R`. This keeps the OpenAPI document and the handlers in
/// agreement.
pub trait Returns<R, Args> {}

macro_rules! returns {
    ($($arg:ident),*) => {
        impl<R, F, Fut, $($arg),*> Returns<R, ($($arg,)*)> for F
        where
            F: FnOnce($($arg),*) -> Fut,
            Fut: Future<Output: Carries<R>>,
        {
        }
    };
}

returns!(A);
returns!(A, B);
returns!(A, B, C);
returns!(A, B, C, D);
returns!(A, B, C, D, E);
