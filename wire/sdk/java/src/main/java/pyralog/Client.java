// Offers every operation of a Pyralog cluster through its query servers.

package pyralog;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.IOException;
import java.io.InputStream;
import java.util.HexFormat;
import java.util.List;
import java.util.Map;
import java.util.function.Function;
import pyralog.PyralogException.Kind;

/**
 * A connection to one of several query servers, which fails over to the others. It is thread-safe.
 * Calls block, can be interrupted, and throw {@link PyralogException}. A {@code long} holds the 64
 * bits of an unsigned id or counter.
 */
public final class Client implements AutoCloseable {
  private final Transport transport;

  Client(Transport transport) {
    this.transport = transport;
  }

  /**
   * Starts the settings for addresses of the form {@code ws://HOST:PORT/rpc}, or {@code wss:} for
   * TLS.
   */
  public static ClientBuilder builder(String... urls) {
    return new ClientBuilder(List.of(urls));
  }

  /** Creates a log, or fails with {@link Kind#EXISTS}. */
  public void createLog(String log, int partitions) {
    transport.call(
        "log.create",
        Json.object().put("log", log).put("partitions", partitions),
        Kind.UNKNOWN_OUTCOME);
  }

  /**
   * Returns a producer for an existing log. Reuse it, because each producer is a session on the
   * server.
   */
  public Producer producer(String log) {
    return new Producer(transport, log);
  }

  /** Follows a log. The start is fixed when this method returns. */
  public Subscription subscribe(String log, Start start) {
    return new Subscription(transport, log, start);
  }

  /**
   * Joins a consumer group. A group without committed offsets starts at the earliest or the latest
   * record.
   */
  public GroupConsumer consumer(String group, String log, Start start) {
    if (start != Start.EARLIEST && start != Start.LATEST) {
      throw new PyralogException(
          Kind.INVALID,
          "a group starts at Start.EARLIEST or Start.LATEST: use seek for another offset");
    }
    return new GroupConsumer(
        transport, Json.object().put("group", group).put("log", log).set("from", start.from));
  }

  /** Starts a statement. The caller must close the result. */
  public QueryResult query(Statement statement) {
    return transport.withConnection(connection -> statement.start(connection, null));
  }

  /** Runs a statement to its end, and returns the number of rows that it has changed. */
  public long execute(Statement statement) {
    return query(statement).changedRows();
  }

  /**
   * Runs a GraphQL query, and returns the response, which can have both {@code data} and {@code
   * errors}.
   */
  public JsonNode graphql(String database, String query, Map<String, ?> variables) {
    return transport.call(
        "graphql.execute",
        operation(database, query, variables).put("readOnly", true),
        Kind.UNAVAILABLE);
  }

  /** Runs a GraphQL mutation, which the client does not retry after a lost connection. */
  public JsonNode graphqlMutation(String database, String mutation, Map<String, ?> variables) {
    return transport.call(
        "graphql.execute", operation(database, mutation, variables), Kind.UNKNOWN_OUTCOME);
  }

  /** Begins a transaction, which the caller must close. */
  public Transaction begin(String database) {
    return transport.withConnection(connection -> new Transaction(connection, database));
  }

  /**
   * Runs {@code body} in a transaction and commits. After a conflict, it runs {@code body} again in
   * a new transaction.
   */
  public <T> T transaction(String database, Function<Transaction, T> body) {
    return transport.retry(
        Kind.CONFLICT,
        () -> {
          try (Transaction transaction = begin(database)) {
            T result = body.apply(transaction);
            transaction.commit();
            return result;
          }
        });
  }

  /** Returns 1 to 10,000 unique ids. */
  public List<Long> ids(int count) {
    return Json.list(
        transport.call("ids.next", Json.object().put("count", count), Kind.UNAVAILABLE).path("ids"),
        Json::unsigned);
  }

  /** Creates a counter that starts at 1, unless it exists. */
  public void createCounter(String counter) {
    transport.call("counter.create", Json.object().put("counter", counter), Kind.UNAVAILABLE);
  }

  /** Takes {@code count} consecutive numbers from a counter, and returns the first. */
  public long take(String counter, int count) {
    ObjectNode params = Json.object().put("counter", counter).put("count", count);
    return Json.unsigned(
        transport.call("counter.take", params, Kind.UNKNOWN_OUTCOME).path("first"));
  }

  /**
   * Records the hash of some content in a signed log, which is created if necessary. Returns the
   * text of the receipt, which also proves the name and the note.
   */
  public String notarize(String log, InputStream content, String name, String note)
      throws IOException {
    var digest = Receipts.Digest.of(content);
    ObjectNode params = Json.object().put("log", log).put("name", name).put("note", note);
    params
        .put("blake3", HexFormat.of().formatHex(digest.hash()))
        .put("length", Long.toString(digest.length()));
    return transport.call("notarize", params, Kind.UNAVAILABLE).path("receipt").asText();
  }

  /**
   * Fails the calls in progress and the queued records, rolls back transactions, and leaves groups
   * without a commit.
   */
  @Override
  public void close() {
    transport.close();
  }

  private static ObjectNode operation(String database, String text, Map<String, ?> variables) {
    return Json.object()
        .put("database", database)
        .put("query", text)
        .set("variables", Json.MAPPER.valueToTree(variables));
  }
}
