// Defines a record to produce.

package pyralog;

import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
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

  String encode() {
    check(key == null || key.length <= KEY_BYTES_MAX, "the key exceeds 64 KiB");
    check(headers.size() <= HEADERS_MAX, "the record has more than 64 headers");
    check(partition == null || partition >= 0, "the partition is negative");
    ObjectNode json = Json.object().put("key", key).put("value", value);
    ArrayNode list = json.putArray("headers");
    long bytes = 0;
    for (Header header : headers) {
      check(header != null && header.name() != null, "a header or its name is null");
      bytes +=
          Json.utf8(header.name()).length + (header.value() == null ? 0L : header.value().length);
      check(bytes <= HEADER_BYTES_MAX, "the headers exceed 256 KiB");
      list.addObject().put("name", header.name()).put("value", header.value());
    }
    return (partition == null ? json : json.put("partition", partition)).toString();
  }

  private static void check(boolean condition, String problem) {
    if (!condition) {
      throw new PyralogException(Kind.INVALID, problem);
    }
  }
}
