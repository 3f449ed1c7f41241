// Defines the location of a record.

package pyralog;

import com.fasterxml.jackson.databind.JsonNode;

/** The place of a record in its log. */
public record Location(int partition, long offset) {
  static Location decode(JsonNode json) {
    return new Location(json.path("partition").asInt(), Json.unsigned(json.path("offset")));
  }
}
