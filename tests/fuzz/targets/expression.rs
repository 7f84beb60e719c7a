#![no_main]

quorumgate_fuzz::target!(expression::fuzz);
