//! Tests of the cluster's public interface. They are one program, so that it is compiled and linked once.

mod lender;
mod log;
mod loopback;
mod replica;
