//! Checks of the source tree, the manual, the package and the released interfaces.

mod admin_api;
mod debian_package;
mod docs;
mod examples;
mod public_surface;
mod tidy;
