// Defines a record that was read from a log.

package pyralog;

import com.fasterxml.jackson.databind.JsonNode;
import java.util.List;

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
  static StoredRecord decode(JsonNode json) {
    return new StoredRecord(
        Location.decode(json),
        json.hasNonNull("id") ? Json.unsigned(json.get("id")) : 0,
        Long.parseLong(json.path("timeUs").asText()),
        Json.bytes(json.path("key")),
        Json.bytes(json.path("value")),
        Json.list(
            json.path("headers"),
            header -> new Header(header.path("name").asText(), Json.bytes(header.path("value")))));
  }
}
