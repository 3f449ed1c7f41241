//! The proofs that a joining node and its cluster exchange. Each side proves that it has the join token, without
//! sending the token.
//!
//! The joining node sends its request to the client port, which is not encrypted. The request and the response each
//! carry a hash of their node information, keyed with the token. An eavesdropper therefore does not learn the token,
//! and tampering is detected.

use blake3::{Hash, Hasher, derive_key};

use super::{ClusterJoined, ClusterNode, JoinCluster, JoinObelisk, NodeAbilities};

const JOIN_REQUEST_CONTEXT: &str = "pyralog cluster, version 1: a node asks to join";
const JOIN_OBELISK_CONTEXT: &str = "pyralog cluster, version 1: an obelisk node asks to join";
const JOIN_RESPONSE_CONTEXT: &str =
    "pyralog cluster, version 1: the members that a new node gets to know";

impl JoinCluster {
    /// Creates the join request of a new node. The request has default capabilities, because the node's actual
    /// capabilities are known only after it has started.
    #[must_use]
    pub fn with_token(token: &str, node: ClusterNode) -> Self {
        let proof = hash(JOIN_REQUEST_CONTEXT, token, [0; 3], [&node]).into();
        Self { proof, node, abilities: NodeAbilities::default() }
    }

    /// Returns whether the request proves that the node has `token`. A cluster without a token accepts no node.
    #[must_use]
    pub fn knows(&self, token: &str) -> bool {
        !token.is_empty()
            && Hash::from(self.proof) == hash(JOIN_REQUEST_CONTEXT, token, [0; 3], [&self.node])
    }
}

impl JoinObelisk {
    /// Creates the join request of a new obelisk node. Its proof is not valid for a storage node.
    #[must_use]
    pub fn with_token(token: &str, node: ClusterNode) -> Self {
        let proof = hash(JOIN_OBELISK_CONTEXT, token, [0; 3], [&node]).into();
        Self { join: JoinCluster { proof, node, abilities: NodeAbilities::default() } }
    }

    /// Returns whether the request proves that the node has `token`.
    #[must_use]
    pub fn knows(&self, token: &str) -> bool {
        let JoinCluster { proof, node, .. } = &self.join;
        !token.is_empty() && Hash::from(*proof) == hash(JOIN_OBELISK_CONTEXT, token, [0; 3], [node])
    }
}

impl ClusterJoined {
    /// Returns this response with a proof that the responding member has `token`.
    #[must_use]
    pub fn with_token(self, token: &str) -> Self {
        Self {
            proof: hash(JOIN_RESPONSE_CONTEXT, token, self.numbers(), &self.members).into(),
            ..self
        }
    }

    fn numbers(&self) -> [u64; 3] {
        [self.cluster, self.slot.into(), self.ids_after_unix_ms]
    }

    /// Returns whether this response is meant for `node` and comes from a member that has `token`.
    #[must_use]
    pub fn knows(&self, token: &str, node: u64) -> bool {
        // A response that was meant for another node would also have a valid proof, so check that `node` is listed as a
        // member.
        self.members.iter().any(|member| member.node == node)
            && Hash::from(self.proof)
                == hash(JOIN_RESPONSE_CONTEXT, token, self.numbers(), &self.members)
    }
}

/// Returns a keyed hash of all fields that identify the nodes. `Hash` values are compared in constant time.
fn hash<'a>(
    purpose: &str,
    token: &str,
    numbers: [u64; 3],
    nodes: impl IntoIterator<Item = &'a ClusterNode>,
) -> Hash {
    let mut hasher = Hasher::new_keyed(&derive_key(purpose, token.as_bytes()));
    for number in numbers {
        hasher.update(&number.to_le_bytes());
    }
    for ClusterNode { node, name, rack, address, key, shards: _, level: _ } in nodes {
        hasher.update(&node.to_le_bytes()).update(key);
        for text in [name, rack, address] {
            hasher.update(&(text.len() as u64).to_le_bytes()).update(text.as_bytes());
        }
    }
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(node: u64) -> ClusterNode {
        let (name, rack, address) = ("n".into(), "r".into(), "host:7500".into());
        ClusterNode { node, name, rack, address, shards: Vec::new(), key: [7; 32], level: 1 }
    }

    #[test]
    fn a_request_holds_for_one_token_and_one_node() {
        let request = JoinCluster::with_token("secret", node(5));
        assert!(request.knows("secret") && !request.knows("other"));
        assert!(!JoinCluster::with_token("", node(5)).knows(""));
        let changes: [fn(&mut ClusterNode); 4] = [
            |node| node.node += 1,
            |node| node.key[31] ^= 1,
            |node| node.address.push('0'),
            // This change moves only the boundary between two fields. Their concatenated bytes stay the same.
            |node| (node.name, node.rack) = ("nr".into(), String::new()),
        ];
        for change in changes {
            let mut other = request.clone();
            change(&mut other.node);
            assert!(!other.knows("secret"), "{other:?}");
        }
    }

    #[test]
    fn an_answer_holds_for_one_token_and_the_node_that_asked() {
        let members = vec![node(1), node(5)];
        let joined =
            ClusterJoined { cluster: 9, slot: 1, members, ids_after_unix_ms: 7, proof: [0; 32] };
        let mut joined = joined.with_token("secret");
        assert!(joined.knows("secret", 5) && !joined.knows("other", 5));
        assert!(!joined.knows("secret", 6), "a response to another node is rejected");
        joined.members[0].key[0] ^= 1;
        assert!(!joined.knows("secret", 5));
    }
}
