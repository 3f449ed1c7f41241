// Encodes a statement and its parameters.

package pyralog;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.math.BigDecimal;
import java.math.BigInteger;
import java.time.Instant;
import java.time.LocalDate;
import java.time.OffsetDateTime;
import java.util.Collection;
import java.util.Locale;
import java.util.Map;
import java.util.UUID;
import org.apache.arrow.memory.RootAllocator;
import pyralog.PyralogException.Kind;

/**
 * An immutable query or change. A parameter is null, a Boolean, a String, an integer or
 * floating-point number, a BigInteger, a BigDecimal, a byte[], an Instant or an OffsetDateTime. A
 * LocalDate or a UUID is sent as text. For Cypher, it can also be a Collection or a Map.
 */
public final class Statement {
  /** The language of a statement. */
  public enum Language {
    SQL,
    PRQL,
    CYPHER,
    SPARQL,
    SPARQL_UPDATE,
    BATUTA
  }

  private final ObjectNode json;

  private Statement(ObjectNode json) {
    this.json = json;
  }

  /** Returns an SQL statement with the values of $1, $2 and so on. */
  public static Statement sql(String text, Object... args) {
    return of(Language.SQL, text, args);
  }

  /** Returns a statement in any language. Only SQL and PRQL accept {@code args}. */
  public static Statement of(Language language, String text, Object... args) {
    ObjectNode json =
        Json.object()
            .put("text", text)
            .put("language", language.name().toLowerCase(Locale.ROOT).replace('_', '-'));
    // Java passes a single literal null as the array itself.
    for (Object value : args == null ? new Object[] {null} : args) {
      if (value instanceof Collection || value instanceof Map) {
        throw new PyralogException(
            Kind.INVALID, "only a named Cypher parameter can be a list or a map");
      }
      json.withArrayProperty("args").add(encode(value));
    }
    return new Statement(json);
  }

  /** Returns a copy with a named parameter, for Cypher. */
  public Statement param(String name, Object value) {
    ObjectNode copy = json.deepCopy();
    copy.withObjectProperty("params").set(name, encode(value));
    return new Statement(copy);
  }

  /** Returns a copy with the graph for Cypher, or the RDF store for SPARQL. */
  public Statement graph(String name) {
    return new Statement(json.deepCopy().put("graph", name));
  }

  /** Returns a copy with the database, for use outside a transaction. */
  public Statement database(String name) {
    return new Statement(json.deepCopy().put("database", name));
  }

  /**
   * Returns a copy that fails if it can write, so that the client can retry after a lost
   * connection.
   */
  public Statement readOnly() {
    return new Statement(json.deepCopy().put("readOnly", true));
  }

  QueryResult start(Connection connection, String transactionId) {
    // Arrow would only fail when it reads the result, after the statement has taken effect.
    Module arrow = RootAllocator.class.getModule();
    if (!Object.class.getModule().isOpen("java.nio", arrow)) {
      String target = arrow.isNamed() ? arrow.getName() : "ALL-UNNAMED";
      throw new PyralogException(
          Kind.FAILED,
          "Apache Arrow needs the JVM option --add-opens=java.base/java.nio=" + target);
    }
    ObjectNode params =
        json.deepCopy().put("transactionId", transactionId).put("credit", MessageStream.CREDIT);
    Kind lostAlone = json.has("readOnly") ? Kind.UNAVAILABLE : Kind.UNKNOWN_OUTCOME;
    return new QueryResult(
        connection
            .call("query.arrow", params, transactionId == null ? lostAlone : Kind.CONFLICT)
            .stream());
  }

  private static JsonNode encode(Object value) {
    if (value == null || value instanceof Boolean || value instanceof String) {
      return Json.MAPPER.valueToTree(value);
    } else if (value instanceof Long
        || value instanceof Integer
        || value instanceof Short
        || value instanceof Byte
        || value instanceof BigInteger) {
      return Json.object().put("int", value.toString());
    } else if (value instanceof Double || value instanceof Float) {
      return Json.object().put("float", Double.toString(((Number) value).doubleValue()));
    } else if (value instanceof BigDecimal decimal) {
      return Json.object().put("decimal", decimal.toPlainString());
    } else if (value instanceof byte[] bytes) {
      return Json.object().put("bytes", bytes);
    } else if (value instanceof LocalDate || value instanceof UUID) {
      return encode(value.toString());
    } else if (value instanceof OffsetDateTime time) {
      return encode(time.toInstant());
    } else if (value instanceof Instant time) {
      // The server rejects a time beyond 64 bits.
      BigInteger us =
          BigInteger.valueOf(time.getEpochSecond()).multiply(BigInteger.valueOf(1_000_000));
      return Json.object()
          .put("timestamp", us.add(BigInteger.valueOf(time.getNano() / 1000)).toString());
    } else if (value instanceof Collection || value instanceof Map) {
      return Json.object().set("json", Json.MAPPER.valueToTree(value));
    }
    throw new PyralogException(
        Kind.INVALID, "a parameter cannot be a " + value.getClass().getName());
  }
}
