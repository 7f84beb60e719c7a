//! hyper serves HTTP/1.1. This module rejects ambiguous requests that hyper would accept.

pub(crate) mod interim;
pub(crate) mod keep_alive;
pub(crate) mod linger;
pub(crate) mod rejected_head;
pub(crate) mod scan;
pub(crate) mod strict;
