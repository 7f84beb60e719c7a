#![no_main]

quorumgate_fuzz::target!(proxy::upstream::http1::fuzz);
