//! Tests of the simulator as a program and as a library. They are one program, so that it is compiled and
//! linked once.
#![cfg(target_os = "linux")]

mod library;
mod manual;
mod own_configuration;
mod public_surface;
mod same_seed_same_trace;
mod simulate;
