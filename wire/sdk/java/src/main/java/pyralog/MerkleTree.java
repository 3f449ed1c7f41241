// Verifies inclusion and consistency proofs.

package pyralog;

import static java.nio.charset.StandardCharsets.UTF_8;
import static pyralog.Receipts.check;
import static pyralog.Receipts.littleEndian;

import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import java.util.Deque;
import org.apache.commons.codec.digest.Blake3;

/** The number of leaves and the root of a tree. */
record MerkleTree(long size, Node root) {
  private static final int NODE_BYTES = 40;
  private static final String NODE_CONTEXT = "pyralog 2026 merkle node";

  /** The height of a tree with the largest possible number of leaves. */
  private static final int STEPS_MAX = 63;

  /** A hash is a buffer, because a record compares arrays by identity. */
  record Node(ByteBuffer hash, long records) {
    byte[] encode() {
      return littleEndian(new byte[NODE_BYTES]).put(hash.duplicate()).putLong(records).array();
    }

    /** An overflow of the sum is harmless, because the hash covers both counts. */
    Node join(Node right) {
      return new Node(deriveKey(NODE_CONTEXT, encode(), right.encode()), records + right.records);
    }
  }

  /** The roots of the leaves that a subtree shares with the earlier tree, and of all its leaves. */
  private record Roots(Node old, Node whole) {}

  static ByteBuffer deriveKey(String context, byte[]... parts) {
    Blake3 hasher = Blake3.initKeyDerivationFunction(context.getBytes(UTF_8));
    for (byte[] part : parts) {
      hasher.update(part);
    }
    return ByteBuffer.wrap(hasher.doFinalize(32));
  }

  /** Checks that a batch of one record is in the tree at {@code offset}. */
  void verifyInclusion(long offset, byte[] batch, byte[] proof) {
    check(offset >= 0 && offset < root.records, "the checkpoint does not cover the record");
    var hashed = new Node(ByteBuffer.wrap(Blake3.hash(batch)), 1);
    var leaf = new Node(deriveKey("pyralog 2026 merkle leaf", hashed.encode()), 1);
    check(
        climb(size, root.records, offset, leaf, decodeNodes(proof)).equals(root),
        "the record is not in the signed tree");
  }

  /** Checks that {@code earlier} is a prefix of the tree, as in RFC 9162, section 2.1.4. */
  void verifyConsistency(MerkleTree earlier, byte[] proof) {
    check(earlier.size <= size, "the earlier tree is larger");
    Deque<Node> nodes = decodeNodes(proof);
    Roots roots =
        earlier.size == 0
            ? new Roots(new Node(deriveKey(NODE_CONTEXT), 0), root)
            : rebuild(earlier.size, size, earlier.root, nodes);
    check(
        nodes.isEmpty() && roots.equals(new Roots(earlier.root, root)),
        "the checkpoint does not extend the earlier checkpoint");
  }

  private static Node climb(long size, long records, long index, Node leaf, Deque<Node> steps) {
    if (size == 1 || steps.isEmpty()) {
      check(
          size == 1 && steps.isEmpty() && records == 1,
          "the inclusion proof does not end at the batch");
      return leaf;
    }
    Node step = steps.removeFirst();
    long leftSize = Long.highestOneBit(size - 1);
    long right = records - step.records;
    check(step.records >= leftSize && right >= size - leftSize, "a subtree has too few records");
    return index < step.records
        ? climb(leftSize, step.records, index, leaf, steps).join(new Node(step.hash, right))
        : step.join(climb(size - leftSize, right, index - step.records, leaf, steps));
  }

  /**
   * The proof omits the earlier root, which is {@code known} as long as the subtree starts at the
   * first leaf.
   */
  private static Roots rebuild(long prefix, long size, Node known, Deque<Node> nodes) {
    if (prefix == size && known != null) {
      return new Roots(known, known);
    }
    check(!nodes.isEmpty(), "the consistency proof is too short");
    Node last = nodes.removeLast();
    long leftSize = Long.highestOneBit(size - 1);
    if (prefix == size) {
      return new Roots(last, last);
    } else if (prefix <= leftSize) {
      Roots left = rebuild(prefix, leftSize, known, nodes);
      return new Roots(left.old, left.whole.join(last));
    }
    Roots right = rebuild(prefix - leftSize, size - leftSize, null, nodes);
    return new Roots(last.join(right.old), last.join(right.whole));
  }

  private static Deque<Node> decodeNodes(byte[] proof) {
    check(
        proof[0] <= STEPS_MAX && proof.length == 1 + proof[0] * NODE_BYTES,
        "a proof has the wrong length");
    var nodes = new ArrayDeque<Node>();
    for (int position = 1; position < proof.length; position += NODE_BYTES) {
      nodes.add(
          new Node(
              ByteBuffer.wrap(proof, position, 32), littleEndian(proof).getLong(position + 32)));
    }
    return nodes;
  }
}
