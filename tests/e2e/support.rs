//! Starts real nodes on loopback ports, and sends them HTTP requests as an ordinary client.

mod client;
mod cluster;
mod command;
mod ports;
pub mod signer;
mod stall;
mod upstream;
mod wait;

pub use self::client::*;
pub use self::cluster::*;
pub use self::command::*;
pub use self::ports::*;
pub use self::stall::*;
pub use self::upstream::*;
pub use self::wait::*;

/// Runs a closure when dropped, even after a failed assertion. Otherwise a thread that loops until it is
/// stopped would block its scope forever.
pub struct Defer<F: Fn()>(pub F);

impl<F: Fn()> Drop for Defer<F> {
    fn drop(&mut self) {
        (self.0)();
    }
}

/// Declares a test of each profile for functions that take a `Profile`.
macro_rules! test_each_profile {
    ($($test:ident),+ $(,)?) => {$(
        mod $test {
            use config::profile::Profile;

            #[test]
            fn strict() {
                super::$test(Profile::Strict);
            }

            #[test]
            fn transparent() {
                super::$test(Profile::Transparent);
            }
        }
    )+};
}
pub(crate) use test_each_profile;
