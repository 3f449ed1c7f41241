// Translates the requests of the scenario harness into calls of the installed jar.

import static java.nio.charset.StandardCharsets.UTF_8;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.BufferedReader;
import java.io.ByteArrayInputStream;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.math.BigDecimal;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.Base64;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.CompletionException;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import java.util.stream.StreamSupport;
import org.apache.arrow.vector.FieldVector;
import org.apache.arrow.vector.types.pojo.Field;
import org.apache.arrow.vector.util.Text;
import pyralog.Client;
import pyralog.ClientBuilder;
import pyralog.GroupConsumer;
import pyralog.Header;
import pyralog.Location;
import pyralog.NewRecord;
import pyralog.Producer;
import pyralog.PyralogException;
import pyralog.QueryResult;
import pyralog.Receipts;
import pyralog.Start;
import pyralog.Statement;
import pyralog.StoredRecord;
import pyralog.Subscription;
import pyralog.Transaction;

final class Adapter {
  private static final ObjectMapper JSON = new ObjectMapper();

  private final Map<String, Client> clients = new HashMap<>();
  private final Map<String, Producer> producers = new HashMap<>();
  private final Map<String, Subscription> subscriptions = new HashMap<>();
  private final Map<String, GroupConsumer> consumers = new HashMap<>();
  private final Map<String, Transaction> transactions = new HashMap<>();
  private JsonNode request;

  public static void main(String[] arguments) throws IOException {
    var adapter = new Adapter();
    var input = new BufferedReader(new InputStreamReader(System.in, UTF_8));
    var output = new PrintStream(System.out, true, UTF_8);
    for (String line = input.readLine(); line != null; line = input.readLine()) {
      adapter.request = JSON.readTree(line);
      ObjectNode response = JSON.createObjectNode();
      try {
        response.putPOJO("ok", adapter.execute());
      } catch (PyralogException | CompletionException thrown) {
        var error =
            (PyralogException) (thrown instanceof CompletionException ? thrown.getCause() : thrown);
        String kind =
            Pattern.compile("_(.)")
                .matcher(error.kind().name().toLowerCase(Locale.ROOT))
                .replaceAll(it -> it.group(1).toUpperCase(Locale.ROOT));
        response
            .putObject("error")
            .put("kind", kind)
            .put("sqlstate", error.sqlState())
            .put("message", error.getMessage());
      }
      output.println(response);
    }
  }

  private Object execute() throws IOException {
    Client client = clients.get(text("client"));
    String name = text("name");
    var content =
        request.has("content") ? new ByteArrayInputStream(bytes(request.get("content"))) : null;
    switch (text("op")) {
      case "connect" -> clients.put(text("client"), connect());
      case "close" -> client.close();
      case "createLog" -> client.createLog(text("log"), request.get("partitions").asInt());
      case "subscribe" -> subscriptions.put(name, client.subscribe(text("log"), start()));
      case "join" ->
          consumers.put(name, client.consumer(text("group"), text("log"), Start.EARLIEST));
      case "seek" -> consumers.get(name).seek(new Location(0, 0));
      case "commit" -> consumers.get(name).commit();
      case "leave" -> {
        consumers.get(name).commit();
        consumers.get(name).close();
      }
      case "createCounter" -> client.createCounter(text("counter"));
      case "begin" -> transactions.put(name, client.begin(text("database")));
      case "commitTransaction" -> transactions.get(name).commit();
      case "rollback" -> transactions.get(name).close();
      default -> {
        return switch (text("op")) {
          case "produce" -> produce(client);
          case "read" -> read(subscriptions.get(name));
          case "poll" ->
              Map.of(
                  "records",
                  encodeAll(consumers.get(name).poll(Duration.ofMillis(200))),
                  "partitions",
                  consumers.get(name).partitions());
          case "ids" -> decimals(client.ids(request.get("count").asInt()));
          case "take" ->
              Long.toUnsignedString(client.take(text("counter"), request.get("count").asInt()));
          case "notarize" -> client.notarize(text("log"), content, text("file"), text("note"));
          case "verify" ->
              encode(Receipts.verify(text("receipt"), content, text("key")).location());
          case "query" -> query(client);
          case "abandon" -> abandon(client);
          case "graphql" -> graphql(client);
          default -> throw new IllegalArgumentException(text("op"));
        };
      }
    }
    return null;
  }

  private Client connect() {
    ClientBuilder builder =
        Client.builder(items(request.get("urls")).map(JsonNode::asText).toArray(String[]::new));
    if (request.has("user")) {
      builder.login(text("user"), text("password"));
    }
    if (request.has("token")) {
      builder.token(text("token"));
    }
    if (request.has("ca")) {
      builder.ca(text("ca"));
    }
    if (request.has("timeoutMs")) {
      builder.timeout(Duration.ofMillis(request.get("timeoutMs").asLong()));
      builder.heartbeatTimeout(Duration.ofMillis(request.get("heartbeatTimeoutMs").asLong()));
    }
    return builder.connect();
  }

  private Start start() {
    if (request.get("from").isArray()) {
      return Start.resume(null, items(request.get("from")).map(JsonNode::asLong).toList());
    }
    if (request.get("from").isNumber()) {
      return Start.since(Instant.ofEpochMilli(request.get("from").asLong()));
    }
    return text("from").equals("earliest") ? Start.EARLIEST : Start.LATEST;
  }

  private Object produce(Client client) {
    Producer producer =
        producers.computeIfAbsent(
            text("client") + " " + text("log"), key -> client.producer(text("log")));
    var sent =
        items(request.get("records"))
            .map(record -> {
              var headers =
                  items(record.get("headers"))
                      .map(it -> new Header(it.get("name").asText(), bytes(it.get("value"))));
              Integer partition = record.has("partition") ? record.get("partition").asInt() : null;
              return producer.send(
                  new NewRecord(
                      bytes(record.get("key")),
                      bytes(record.get("value")),
                      headers.toList(),
                      partition));
            });
    return sent.toList().stream().map(location -> encode(location.join())).toList();
  }

  private Object read(Subscription subscription) {
    var records = new ArrayList<StoredRecord>();
    while (records.size() < request.get("count").asInt()) {
      subscription.next(Duration.ofSeconds(1)).ifPresent(records::add);
    }
    return Map.of("records", encodeAll(records), "positions", decimals(subscription.positions()));
  }

  private Object query(Client client) {
    var language =
        Statement.Language.valueOf(text("language").toUpperCase(Locale.ROOT).replace('-', '_'));
    Statement statement =
        Statement.of(
            language, text("text"), items(request.path("args")).map(Adapter::decode).toArray());
    for (var parameter : request.path("params").properties()) {
      statement = statement.param(parameter.getKey(), decode(parameter.getValue()));
    }
    statement =
        (request.get("readOnly").asBoolean() ? statement.readOnly() : statement)
            .graph(text("graph"))
            .database(text("database"));
    try (QueryResult result =
        request.has("transaction")
            ? transactions.get(text("transaction")).query(statement)
            : client.query(statement)) {
      var rows = new ArrayList<List<Object>>();
      long count = 0;
      while (result.next()) {
        count += result.batch().getRowCount();
        for (int row = 0; row < result.batch().getRowCount() && !request.has("countOnly"); row++) {
          rows.add(cells(result.batch().getFieldVectors(), row));
        }
      }
      return Map.of(
          "columns",
          result.batch().getSchema().getFields().stream().map(Field::getName).toList(),
          "rows",
          rows,
          "count",
          count);
    }
  }

  private boolean abandon(Client client) {
    try (QueryResult result = client.query(Statement.sql(text("text")))) {
      return result.next();
    }
  }

  private Object graphql(Client client) {
    var variables = new HashMap<String, JsonNode>();
    request.get("variables").properties().forEach(it -> variables.put(it.getKey(), it.getValue()));
    return request.get("readOnly").asBoolean()
        ? client.graphql(text("database"), text("query"), variables)
        : client.graphqlMutation(text("database"), text("query"), variables);
  }

  private String text(String member) {
    return request.path(member).textValue();
  }

  private static List<Object> cells(List<FieldVector> columns, int row) {
    return columns.stream()
        .<Object>map(column -> column.getObject(row))
        .map(it ->
            it instanceof Text || it instanceof Long || it instanceof Integer ? it.toString() : it)
        .toList();
  }

  private static Object decode(JsonNode value) {
    String tag = value.isObject() ? value.fieldNames().next() : "";
    String text = value.path(tag).asText();
    return switch (tag) {
      case "int" -> Long.valueOf(text);
      case "float" -> Double.valueOf(text);
      case "decimal" -> new BigDecimal(text);
      case "bytes" -> bytes(value.get(tag));
      case "timestamp" -> Instant.EPOCH.plus(Long.parseLong(text), ChronoUnit.MICROS);
      default -> JSON.convertValue(tag.equals("json") ? value.get(tag) : value, Object.class);
    };
  }

  private static List<ObjectNode> encodeAll(List<StoredRecord> records) {
    return records.stream()
        .map(it ->
            encode(it.location())
                .put("key", it.key())
                .put("value", it.value())
                .putPOJO("headers", it.headers()))
        .toList();
  }

  private static ObjectNode encode(Location location) {
    return JSON.createObjectNode()
        .put("partition", location.partition())
        .put("offset", Long.toString(location.offset()));
  }

  private static List<String> decimals(List<Long> numbers) {
    return numbers.stream().map(Long::toUnsignedString).toList();
  }

  private static byte[] bytes(JsonNode base64) {
    return base64.isNull() ? null : Base64.getDecoder().decode(base64.asText());
  }

  private static Stream<JsonNode> items(JsonNode array) {
    return StreamSupport.stream(array.spliterator(), false);
  }
}
