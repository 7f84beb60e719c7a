#![no_main]

quorumgate_fuzz::target!(quorumgate::meter::fuzz::request);
