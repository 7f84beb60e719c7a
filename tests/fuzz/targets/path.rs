#![no_main]

quorumgate_fuzz::target!(proxy::client::fuzz::path);
