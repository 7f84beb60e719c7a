#![no_main]

quorumgate_fuzz::target!(llm::fuzz::request);
