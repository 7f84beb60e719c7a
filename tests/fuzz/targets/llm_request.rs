#![no_main]

quorumgate_fuzz::target!(quota::meter::fuzz::request);
