// Builds and parses the JSON of requests and responses.

package pyralog;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.core.JsonFactory;
import com.fasterxml.jackson.core.StreamReadConstraints;
import com.fasterxml.jackson.databind.DeserializationFeature;
import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.function.Function;
import pyralog.PyralogException.Kind;

final class Json {
  static final ObjectMapper MAPPER =
      new ObjectMapper(
              JsonFactory.builder()
                  .streamReadConstraints(
                      StreamReadConstraints.builder()
                          .maxStringLength(Connection.RESPONSE_BYTES_MAX)
                          .build())
                  .build())
          .enable(DeserializationFeature.FAIL_ON_TRAILING_TOKENS);

  private Json() {}

  static ObjectNode object() {
    return MAPPER.createObjectNode();
  }

  static <T> List<T> list(JsonNode array, Function<JsonNode, T> decode) {
    var items = new ArrayList<T>();
    array.forEach(item -> items.add(decode.apply(item)));
    return Collections.unmodifiableList(items);
  }

  /**
   * Encodes a text as UTF-8. {@link String#getBytes} alone would silently replace half of a
   * surrogate pair.
   */
  static byte[] utf8(String text) {
    if (!UTF_8.newEncoder().canEncode(text)) {
      throw new PyralogException(Kind.INVALID, "a string contains half of a surrogate pair");
    }
    return text.getBytes(UTF_8);
  }

  static long unsigned(JsonNode text) {
    return Long.parseUnsignedLong(text.asText());
  }
}
