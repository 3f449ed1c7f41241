//! The decision of a witness, and the `add-checkpoint` request of c2sp.org/tlog-witness.

use std::collections::BTreeMap;

use crate::note::{Note, Signature, Verifier, parse_size};
use crate::tree::{Hash, TreeHead};

/// The maximum length of a consistency proof, from the specification.
const PROOF_HASHES_MAX: usize = 63;

/// The newest cosigned tree of each origin.
pub(crate) type CosignedHeads = BTreeMap<String, TreeHead>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    Malformed,
    UnknownOrigin,
    InvalidSignature,
    /// The request does not start from the newest cosigned tree, which has this size.
    Conflict(u64),
    Inconsistent,
}

pub(crate) fn encode_request(old_size: u64, proof: &[Hash], note: &str) -> String {
    let proof: String = proof.iter().map(|hash| String::from(*hash) + "\n").collect();
    format!("old {old_size}\n{proof}\n{note}")
}

/// Returns the checkpoint of a request if it may be cosigned. The caller must store its head durably before it signs.
pub(crate) fn check_request<'a>(
    request: &'a [u8],
    publishers: &[Verifier],
    heads: &CosignedHeads,
) -> Result<Note<'a>, Rejection> {
    let (old_size, proof, note) = decode_request(request).ok_or(Rejection::Malformed)?;
    let keys = publishers.iter().filter(|key| key.name == note.origin);
    let signatures: Vec<_> = keys.map(|key| note.signature_of(key)).collect();
    let old = heads.get(note.origin).copied().unwrap_or_else(TreeHead::empty);
    if signatures.is_empty() {
        Err(Rejection::UnknownOrigin)
    } else if signatures.contains(&Signature::Invalid)
        || signatures.iter().all(|it| *it == Signature::Missing)
    {
        Err(Rejection::InvalidSignature)
    } else if old_size > note.head.size {
        Err(Rejection::Malformed)
    } else if old_size != old.size {
        Err(Rejection::Conflict(old.size))
    } else if old.is_prefix_of(&note.head, &proof) {
        Ok(note)
    } else {
        Err(Rejection::Inconsistent)
    }
}

fn decode_request(request: &[u8]) -> Option<(u64, Vec<Hash>, Note<'_>)> {
    let (header, note) = str::from_utf8(request).ok()?.split_once("\n\n")?;
    let mut lines = header.split('\n');
    let old_size = parse_size(lines.next()?.strip_prefix("old ")?)?;
    let proof: Vec<_> = lines.map(Hash::parse).collect::<Option<_>>()?;
    (proof.len() <= PROOF_HASHES_MAX).then_some((old_size, proof, Note::parse(note.as_bytes())?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::note::{KeyKind, Signer};
    use crate::tree::{Frontier, Tree};

    fn publisher() -> Signer {
        Signer::new("example.org/logs", KeyKind::Publisher, &[1; 32])
    }

    fn request(old_size: u64, leaves: &[u8]) -> String {
        let (mut tree, mut frontier) = (Tree::default(), Frontier::default());
        for leaf in leaves.iter().map(|leaf| Hash::of_leaf(&[*leaf])) {
            tree.push(leaf);
            frontier.push(leaf);
        }
        encode_request(old_size, &tree.prove(old_size), &publisher().checkpoint(&frontier.head()))
    }

    /// Returns the decision of a witness that has cosigned the leaves `abc`.
    fn decide(bytes: &[u8]) -> Result<u64, Rejection> {
        let (keys, first) = ([publisher().verifier], request(0, b"abc"));
        let first = check_request(first.as_bytes(), &keys, &CosignedHeads::new()).unwrap();
        let heads = CosignedHeads::from([(first.origin.to_owned(), first.head)]);
        check_request(bytes, &keys, &heads).map(|note| note.head.size)
    }

    #[test]
    fn only_an_extension_of_the_cosigned_tree_is_accepted() {
        let cases = [
            (request(3, b"abc"), Ok(3)),
            (request(3, b"abcde"), Ok(5)),
            (request(3, b"abX"), Err(Rejection::Inconsistent)),
            (request(3, b"Xbcde"), Err(Rejection::Inconsistent)),
            (request(0, b"Xbcde"), Err(Rejection::Conflict(3))),
            (request(2, b"ab"), Err(Rejection::Conflict(3))),
            (request(3, b"ab"), Err(Rejection::Malformed)),
            (request(3, b"abc").replace("example", "other"), Err(Rejection::UnknownOrigin)),
        ];
        for (request, expected) in cases {
            assert_eq!(decide(request.as_bytes()), expected, "{request}");
        }
    }

    #[test]
    fn every_mutated_request_is_rejected() {
        let (valid, mut random) = (request(3, b"abcde").into_bytes(), fastrand::Rng::with_seed(1));
        for index in 0..valid.len() {
            assert!(decide(&valid[..index]).is_err());
            for change in [1, random.u8(1..)] {
                let mut mutated = valid.clone();
                mutated[index] ^= change;
                assert!(decide(&mutated).is_err(), "byte {index}");
            }
        }
    }
}
