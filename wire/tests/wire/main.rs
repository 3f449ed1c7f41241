//! Black-box tests of the native protocol: encoding, handshake, credit and hostile input.
#![expect(clippy::needless_pass_by_value, reason = "quickcheck passes values")]

#[cfg(test)]
mod credit;
#[cfg(test)]
mod errors;
#[cfg(test)]
mod frames;
#[cfg(test)]
mod golden;
#[cfg(test)]
mod handshake;
#[cfg(test)]
mod hostile;
#[cfg(test)]
mod independent_client;
#[cfg(test)]
mod pipeline;
#[cfg(test)]
mod requests;
#[cfg(test)]
mod samples;
