#![no_main]

quorumgate_fuzz::target!(openapi::contract::fuzz);
