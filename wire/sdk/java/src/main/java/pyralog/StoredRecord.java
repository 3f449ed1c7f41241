// Defines a record that was read from a log.

package pyralog;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.nio.ByteBuffer;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.stream.Stream;

/**
 * A record that was read from a log.
 *
 * @param location has the partition and the offset
 * @param id is the unique id, or 0 if the log assigns no ids
 * @param timeUs is in microseconds since 1970
 * @param key can be null
 * @param value is null for a tombstone
 * @param headers are in the producer's order
 */
public record StoredRecord(
    Location location, long id, long timeUs, byte[] key, byte[] value, List<Header> headers) {
  /** Decodes the rest of a block, whose records belong to one partition. */
  static List<StoredRecord> decodeAll(int partition, ByteBuffer block) {
    var records = new ArrayList<StoredRecord>();
    while (block.hasRemaining()) {
      records.add(
          new StoredRecord(
              new Location(partition, block.getLong()),
              block.getLong(),
              block.getLong(),
              Binary.getField(block),
              Binary.getField(block),
              decodeHeaders(block)));
    }
    return Collections.unmodifiableList(records);
  }

  private static List<Header> decodeHeaders(ByteBuffer block) {
    int count = block.getInt();
    if (count == 0) {
      return List.of();
    }
    return Stream.generate(
            () -> new Header(new String(Binary.getField(block), UTF_8), Binary.getField(block)))
        .limit(count)
        .toList();
  }
}
