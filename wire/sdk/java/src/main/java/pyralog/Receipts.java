// Verifies notary receipts offline, in the steps that docs/reference/json-rpc.md lists.

package pyralog;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.StreamReadFeature;
import com.fasterxml.jackson.databind.JsonNode;
import java.io.IOException;
import java.io.InputStream;
import java.nio.ByteBuffer;
import java.nio.ByteOrder;
import java.security.GeneralSecurityException;
import java.security.KeyFactory;
import java.security.Signature;
import java.security.spec.X509EncodedKeySpec;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.Arrays;
import java.util.HexFormat;
import java.util.Set;
import org.apache.commons.codec.digest.Blake3;
import pyralog.PyralogException.Kind;

/** Verifies receipts without a server. */
public final class Receipts {
  /** The limit of the receipt format. */
  private static final int RECEIPT_LENGTH_MAX = 1 << 20;

  /** The DER bytes before an Ed25519 public key, from RFC 8410. */
  private static final String KEY_PREFIX = "302a300506032b6570032100";

  /**
   * The facts that a receipt proves. By the signer's clock, the commitment was not yet in the log
   * at {@code notBefore}, which can be null, and was in the log at {@code notAfter}.
   */
  public record Verified(
      String name,
      String note,
      long cluster,
      long logId,
      Location location,
      Instant notBefore,
      Instant notAfter) {}

  record Digest(byte[] hash, long length) {
    static Digest of(InputStream content) throws IOException {
      Blake3 hasher = Blake3.initHash();
      byte[] buffer = new byte[1 << 16];
      long length = 0;
      for (int count = content.read(buffer); count >= 0; count = content.read(buffer)) {
        hasher.update(buffer, 0, count);
        length += count;
      }
      return new Digest(hasher.doFinalize(32), length);
    }
  }

  private record Checkpoint(
      long cluster, long logId, int partition, MerkleTree tree, Instant time) {}

  private Receipts() {}

  /**
   * Verifies a receipt, or throws {@link Kind#UNVERIFIED}. {@code key} is the hex output of {@code
   * pyralog key}.
   */
  public static Verified verify(String receipt, InputStream content, String key)
      throws IOException {
    check(receipt.length() <= RECEIPT_LENGTH_MAX, "it exceeds 1 MiB");
    Digest digest = Digest.of(content);
    try {
      var reader = Json.MAPPER.reader().with(StreamReadFeature.STRICT_DUPLICATE_DETECTION);
      return verifyParsed(reader.readTree(receipt), digest, key);
    } catch (IOException
        | GeneralSecurityException
        | IllegalArgumentException
        | IndexOutOfBoundsException error) {
      // Malformed JSON or hex, and reads beyond the end of a field, arrive here.
      throw new PyralogException(Kind.UNVERIFIED, "invalid receipt or key: " + error, error);
    }
  }

  static void check(boolean condition, String problem) {
    if (!condition) {
      throw new PyralogException(Kind.UNVERIFIED, "invalid receipt: " + problem);
    }
  }

  static ByteBuffer littleEndian(byte[] bytes) {
    return ByteBuffer.wrap(bytes).order(ByteOrder.LITTLE_ENDIAN);
  }

  private static Verified verifyParsed(JsonNode receipt, Digest content, String key)
      throws GeneralSecurityException {
    checkFields(
        receipt,
        "format",
        "name",
        "note",
        "length",
        "blake3",
        "salt",
        "record_proof",
        "checkpoint",
        "before");
    check(text(receipt, "format").equals("pyralog receipt 1"), "unknown format");
    boolean hasLength = receipt.path("length").toString().equals(Long.toString(content.length));
    check(
        hasLength && Arrays.equals(hex(receipt, "blake3"), content.hash),
        "it is for other content");
    Checkpoint later = verifyCheckpoint(hex(receipt, "checkpoint"), key);
    long offset =
        verifyRecord(hex(receipt, "record_proof"), commitment(receipt, content), later.tree);
    Instant notBefore = null;
    if (receipt.hasNonNull("before")) {
      JsonNode before = receipt.get("before");
      checkFields(before, "checkpoint", "consistency");
      Checkpoint earlier = verifyCheckpoint(hex(before, "checkpoint"), key);
      check(
          earlier.cluster == later.cluster
              && earlier.logId == later.logId
              && earlier.partition == later.partition,
          "it mixes partitions");
      check(
          earlier.time.isBefore(later.time) && earlier.tree.root().records() <= offset,
          "the earlier checkpoint does not precede the record");
      later.tree.verifyConsistency(earlier.tree, hex(before, "consistency"));
      notBefore = earlier.time;
    }
    var location = new Location(later.partition, offset);
    return new Verified(
        text(receipt, "name"),
        text(receipt, "note"),
        later.cluster,
        later.logId,
        location,
        notBefore,
        later.time);
  }

  private static ByteBuffer commitment(JsonNode receipt, Digest content) {
    byte[] salt = hex(receipt, "salt");
    check(salt.length == 32, "the salt has the wrong length");
    byte[] name = text(receipt, "name").getBytes(UTF_8);
    byte[] note = text(receipt, "note").getBytes(UTF_8);
    return MerkleTree.deriveKey(
        "pyralog 2026 notary commitment",
        salt,
        content.hash,
        u64(content.length),
        u64(name.length),
        name,
        u64(note.length),
        note);
  }

  private static Checkpoint verifyCheckpoint(byte[] bytes, String key)
      throws GeneralSecurityException {
    ByteBuffer data = littleEndian(bytes);
    check(bytes.length == 224 && hasMagic(data, "PYSCP001"), "malformed checkpoint");
    check(
        HexFormat.of().formatHex(bytes, 128, 160).equalsIgnoreCase(key),
        "it is signed by another key");
    Signature verifier = Signature.getInstance("Ed25519");
    verifier.initVerify(
        KeyFactory.getInstance("Ed25519")
            .generatePublic(new X509EncodedKeySpec(HexFormat.of().parseHex(KEY_PREFIX + key))));
    verifier.update(bytes, 0, 128);
    check(verifier.verify(bytes, 160, 64), "the signature is invalid");
    long size = data.getLong(40);
    long endOffset = data.getLong(48);
    check(
        size == 0 ? endOffset == 0 : size > 0 && size <= endOffset,
        "the tree has an impossible size");
    var tree = new MerkleTree(size, new MerkleTree.Node(data.slice(56, 32), endOffset));
    return new Checkpoint(
        data.getLong(8),
        data.getLong(16),
        data.getInt(24),
        tree,
        Instant.EPOCH.plus(data.getLong(88), ChronoUnit.MICROS));
  }

  /** Checks that the tree has a record with this commitment, and returns its offset. */
  private static long verifyRecord(byte[] bytes, ByteBuffer commitment, MerkleTree tree) {
    ByteBuffer proof = littleEndian(bytes);
    int pathLength = proof.getInt(16);
    check(
        hasMagic(proof, "PYRPF001")
            && pathLength > 0
            && 24L + pathLength + proof.getInt(20) == bytes.length,
        "malformed record proof");
    ByteBuffer slice = rest(proof, 24 + pathLength);
    ByteBuffer batch = rest(slice, 16);
    ByteBuffer body = rest(batch, 128);
    long offset = proof.getLong(8);
    boolean isWhole =
        slice.getInt(0) == batch.limit()
            && slice.getInt(4) == 1
            && slice.getInt(8) == 0
            && slice.getInt(12) == 1;
    check(isWhole && batch.limit() <= 1024, "the proof does not hold one whole batch");
    boolean isPlain =
        batch.getInt(80) == 1 && batch.get(69) == 0 && batch.get(70) == 0 && batch.getInt(124) == 0;
    check(
        isPlain && batch.getLong(8) == offset && batch.getInt(72) == body.limit(),
        "unexpected batch header");
    check(body.getInt(0) == 26 && body.getShort(20) == 3, "unexpected batch columns");
    ByteBuffer value = body.slice(body.getInt(4), body.getInt(8));
    check(
        hasMagic(value, "PYNOT001") && rest(value, 8).equals(commitment),
        "the record holds another commitment");
    tree.verifyInclusion(offset, batch.array(), Arrays.copyOfRange(bytes, 24, 24 + pathLength));
    return offset;
  }

  private static void checkFields(JsonNode object, String... known) {
    object
        .fieldNames()
        .forEachRemaining(name -> check(Set.of(known).contains(name), "unknown fields"));
  }

  private static String text(JsonNode object, String name) {
    check(object.path(name).isTextual(), name + " is missing");
    String text = object.get(name).textValue();
    check(UTF_8.newEncoder().canEncode(text), name + " is not valid Unicode");
    return text;
  }

  private static byte[] hex(JsonNode object, String name) {
    return HexFormat.of().parseHex(text(object, name));
  }

  private static byte[] u64(long value) {
    return littleEndian(new byte[8]).putLong(value).array();
  }

  /** Copies the bytes from {@code position} to the end. */
  private static ByteBuffer rest(ByteBuffer bytes, int position) {
    ByteBuffer part = bytes.slice(position, bytes.limit() - position);
    return littleEndian(new byte[part.limit()]).put(part).flip();
  }

  private static boolean hasMagic(ByteBuffer bytes, String magic) {
    return bytes.slice(0, magic.length()).equals(UTF_8.encode(magic));
  }
}
