// Tests the installed library with values that the adapter cannot express.

import java.io.IOException;
import java.math.BigInteger;
import java.time.Instant;
import java.time.LocalDate;
import java.time.OffsetDateTime;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.CompletionException;
import pyralog.Client;
import pyralog.Header;
import pyralog.NewRecord;
import pyralog.Producer;
import pyralog.PyralogException;
import pyralog.QueryResult;
import pyralog.Start;
import pyralog.Statement;

/** Runs the checks against the server whose address is in the variable {@code ws}. */
final class Checks {
  private Checks() {}

  /** With an argument, this is the child process, which lacks {@code --add-opens}. */
  public static void main(String[] arguments) throws IOException, InterruptedException {
    String url = System.getenv("ws");
    try (Client client = Client.builder(url).connect()) {
      if (arguments.length > 0) {
        fails(
            "--add-opens=java.base/java.nio",
            () -> client.execute(Statement.sql("CREATE DATABASE checks")));
        return;
      }
      var child =
          new ProcessBuilder(
              "java", "-cp", System.getProperty("java.class.path"), "Checks", "child");
      check(child.inheritIO().start().waitFor() == 0, "the child has failed");
      client.execute(Statement.sql("CREATE DATABASE checks")); // The child has not created it.
      invalidRecordFailsAlone(client);
      parametersKeepTheirValues(client);
      for (Object value : List.of("\ud800", List.of(1), Map.of(), Instant.MAX)) {
        fails("INVALID", () -> client.execute(Statement.sql("SELECT $1", value)));
      }
      fails(
          "Start.EARLIEST", () -> client.consumer("checks", "checks", Start.since(Instant.EPOCH)));
      fails("lacks the path /rpc", () -> Client.builder(url.replace("/rpc", "")).connect());
    }
  }

  private static void invalidRecordFailsAlone(Client client) {
    client.createLog("checks", 1);
    fails("INVALID", () -> NewRecord.ofText(null, "\ud800"));
    try (Producer producer = client.producer("checks")) {
      for (NewRecord record :
          List.of(
              NewRecord.of(new byte[65_537], null),
              new NewRecord(null, null, headers(65, "", 0), null),
              new NewRecord(null, null, headers(64, "\u00e9", 4095), null),
              new NewRecord(null, null, headers(1, "\ud800", 0), null),
              new NewRecord(null, null, headers(1, null, 0), null),
              new NewRecord(null, null, null, -1),
              new NewRecord(null, null, null, 1))) {
        producer.send(new NewRecord(new byte[65_536], null, headers(64, "\u00e9", 4094), null));
        var valid = producer.send(new NewRecord(null, null, null, 0));
        fails("INVALID", () -> producer.send(record).join());
        valid.join();
      }
      check(
          producer.send(NewRecord.of(null, null)).join().offset() == 14,
          "a valid record is missing");
    }
  }

  private static void parametersKeepTheirValues(Client client) {
    String columns = "d DATE PRIMARY KEY, t TIMESTAMPTZ, u UUID, n NUMERIC(30)";
    client.execute(Statement.sql("CREATE TABLE t (" + columns + ")").database("checks"));
    Object[] values = {
      LocalDate.of(2020, 1, 2),
      OffsetDateTime.parse("2020-01-02T03:00+03:00"),
      new UUID(1, 2),
      BigInteger.TEN.pow(25)
    };
    client.execute(
        Statement.sql("INSERT INTO t VALUES ($1, $2, $3, $4)", values).database("checks"));
    String text =
        "SELECT d FROM t WHERE d = $1 AND t = $2 AND u = $3 AND n = $4"
            + " AND t = TIMESTAMPTZ '2020-01-02T00:00:00Z'";
    try (QueryResult result = client.query(Statement.sql(text, values).database("checks"))) {
      check(result.next() && result.batch().getRowCount() == 1, "the row is missing");
    }
    client.execute(Statement.sql("SELECT $1", (Object[]) null));
  }

  private static List<Header> headers(int count, String name, int length) {
    return Collections.nCopies(count, new Header(name, new byte[length]));
  }

  /** Checks that the call fails, and that its kind or its message contains {@code expected}. */
  private static void fails(String expected, Runnable call) {
    String found = "success";
    try {
      call.run();
    } catch (PyralogException | CompletionException error) {
      var cause =
          (PyralogException) (error instanceof CompletionException ? error.getCause() : error);
      found = cause.kind() + ": " + cause.getMessage();
    }
    check(found.contains(expected), "expected " + expected + ", but got " + found);
  }

  private static void check(boolean condition, String problem) {
    if (!condition) {
      throw new AssertionError(problem);
    }
  }
}
