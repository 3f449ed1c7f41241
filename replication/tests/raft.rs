//! Tests Raft groups on both runtime backends: with real cores, files and sockets, and in the simulator.

#[cfg(test)]
#[path = "raft/cores.rs"]
mod cores;
#[cfg(test)]
#[path = "raft/member.rs"]
mod member;
#[cfg(test)]
#[path = "raft/simulation.rs"]
mod simulation;
#[cfg(test)]
#[path = "raft/suite.rs"]
mod suite;
