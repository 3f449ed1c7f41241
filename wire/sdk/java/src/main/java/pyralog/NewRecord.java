// Defines a record to produce.

package pyralog;

import java.nio.ByteBuffer;
import java.util.List;
import pyralog.PyralogException.Kind;

/**
 * A record to produce.
 *
 * @param key selects the partition, unless it is null
 * @param value is null for a tombstone
 * @param headers keep their order. Null is an empty list
 * @param partition overrides the choice of the partition, unless it is null
 */
public record NewRecord(byte[] key, byte[] value, List<Header> headers, Integer partition) {
  // The server's limits for one record. It would reject the whole request, including other records.
  private static final int KEY_BYTES_MAX = 64 << 10;
  private static final int HEADERS_MAX = 64;
  private static final int HEADER_BYTES_MAX = 256 << 10;

  /** Replaces null headers with an empty list. */
  public NewRecord {
    headers = headers == null ? List.of() : headers;
  }

  /** Returns a record without headers. */
  public static NewRecord of(byte[] key, byte[] value) {
    return new NewRecord(key, value, List.of(), null);
  }

  /** Returns a record without headers, whose key and value are stored as UTF-8. */
  public static NewRecord ofText(String key, String value) {
    return of(key == null ? null : Json.utf8(key), value == null ? null : Json.utf8(value));
  }

  byte[] encode() {
    check(key == null || key.length <= KEY_BYTES_MAX, "the key exceeds 64 KiB");
    check(value == null || value.length <= Producer.BATCH_BYTES_MAX, "the record exceeds 4 MiB");
    check(headers.size() <= HEADERS_MAX, "the record has more than 64 headers");
    check(partition == null || partition >= 0, "the partition is negative");
    long headerBytes = 0;
    for (Header header : headers) {
      check(header != null && header.name() != null, "a header or its name is null");
      headerBytes +=
          Json.utf8(header.name()).length + (header.value() == null ? 0L : header.value().length);
      check(headerBytes <= HEADER_BYTES_MAX, "the headers exceed 256 KiB");
    }
    int length = 8 + 8 * headers.size() + (int) headerBytes;
    length += Binary.fieldLength(key) + Binary.fieldLength(value);
    check(length <= Producer.BATCH_BYTES_MAX, "the record exceeds 4 MiB");
    ByteBuffer bytes = Binary.allocate(length).putInt(partition == null ? Binary.NONE : partition);
    Binary.putField(Binary.putField(bytes, key), value).putInt(headers.size());
    for (Header header : headers) {
      Binary.putField(Binary.putField(bytes, Json.utf8(header.name())), header.value());
    }
    return bytes.array();
  }

  private static void check(boolean condition, String problem) {
    if (!condition) {
      throw new PyralogException(Kind.INVALID, problem);
    }
  }
}
