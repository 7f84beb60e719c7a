#![no_main]

quorumgate_fuzz::target!(router::contract::fuzz);
