// Defines a record to produce.

package pyralog;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.node.ArrayNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.List;

/**
 * A record to produce.
 *
 * @param key selects the partition, unless it is null
 * @param value is null for a tombstone
 * @param headers keep their order
 * @param partition overrides the choice of the partition, unless it is null
 */
public record NewRecord(byte[] key, byte[] value, List<Header> headers, Integer partition) {
  /** Returns a record without headers. */
  public static NewRecord of(byte[] key, byte[] value) {
    return new NewRecord(key, value, List.of(), null);
  }

  /** Returns a record without headers, whose key and value are stored as UTF-8. */
  public static NewRecord ofText(String key, String value) {
    return of(
        key == null ? null : key.getBytes(UTF_8), value == null ? null : value.getBytes(UTF_8));
  }

  String encode() {
    ObjectNode json = Json.object().put("key", key).put("value", value);
    ArrayNode list = json.putArray("headers");
    headers.forEach(
        header -> list.addObject().put("name", header.name()).put("value", header.value()));
    return (partition == null ? json : json.put("partition", partition)).toString();
  }
}
