#![no_main]

quorumgate_fuzz::target!(quorumgate::contract::fuzz);
