//! Tests of the runtime's public API on real cores, files and sockets.

#[cfg(test)]
#[path = "runtime/blocking.rs"]
mod blocking;
#[cfg(test)]
#[path = "runtime/channel.rs"]
mod channel;
#[cfg(test)]
#[path = "runtime/child.rs"]
mod child;
#[cfg(test)]
#[path = "runtime/file.rs"]
mod file;
#[cfg(test)]
#[path = "runtime/harness.rs"]
mod harness;
#[cfg(test)]
#[path = "runtime/lent.rs"]
mod lent;
#[cfg(test)]
#[path = "runtime/machine.rs"]
mod machine;
#[cfg(test)]
#[path = "runtime/memory.rs"]
mod memory;
#[cfg(test)]
#[path = "runtime/mesh.rs"]
mod mesh;
#[cfg(test)]
#[path = "runtime/net.rs"]
mod net;
#[cfg(test)]
#[path = "runtime/offload.rs"]
mod offload;
#[cfg(test)]
#[path = "runtime/reactor.rs"]
mod reactor;
#[cfg(test)]
#[path = "runtime/short_io.rs"]
mod short_io;
#[cfg(test)]
#[path = "runtime/sparse.rs"]
mod sparse;
#[cfg(test)]
#[path = "runtime/task.rs"]
mod task;
