// Follows a log, and resumes at the same positions after a failover.

package pyralog;

import com.fasterxml.jackson.databind.node.ObjectNode;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.TimeUnit;
import pyralog.PyralogException.Kind;

/** Reads the records of a log, in order within each partition. It is not thread-safe. */
public final class Subscription implements AutoCloseable {
  private final Transport transport;
  private final String log;
  private final ArrayDeque<StoredRecord> unread = new ArrayDeque<>();
  private String logId;
  private List<Long> positions;
  private boolean isClosed;

  /** The partition of the unread records, and its position after them. */
  private Location afterUnread;

  /** Is null between a failure and the next read. */
  private MessageStream stream;

  Subscription(Transport transport, String log, Start start) {
    this.transport = transport;
    this.log = log;
    open(start);
  }

  /** Returns the next record, or none after {@code wait}. A failover can extend the wait. */
  public Optional<StoredRecord> next(Duration wait) {
    if (isClosed) {
      throw new PyralogException(Kind.FAILED, "the subscription is closed");
    }
    long start = System.nanoTime();
    while (unread.isEmpty()) {
      if (!receive(TimeUnit.NANOSECONDS.convert(wait) - (System.nanoTime() - start))) {
        return Optional.empty();
      }
    }
    StoredRecord record = unread.poll();
    positions.set(
        afterUnread.partition(),
        unread.isEmpty() ? afterUnread.offset() : record.location().offset() + 1);
    return Optional.of(record);
  }

  /** Returns the next offset of each partition, after the records that were returned so far. */
  public List<Long> positions() {
    return List.copyOf(positions);
  }

  /** Returns the id that distinguishes the log from an earlier or later one of the same name. */
  public String logId() {
    return logId;
  }

  @Override
  public void close() {
    isClosed = true;
    if (stream != null) {
      stream.cancel();
    }
  }

  private void open(Start start) {
    ObjectNode params =
        Json.object()
            .put("log", log)
            .put("logId", start.logId)
            .put("credit", MessageStream.CREDIT)
            .set("from", start.from);
    Connection.Response response =
        transport.withConnection(
            connection -> connection.call("log.subscribe", params, List.of(), Kind.UNAVAILABLE));
    stream = response.stream();
    logId = response.result().path("logId").asText();
    positions = new ArrayList<>(Json.list(response.result().path("positions"), Json::unsigned));
  }

  /** Handles one message or failure, and returns false if the wait has ended. */
  private boolean receive(long waitNs) {
    if (stream == null) {
      open(Start.resume(logId, positions));
    }
    ByteBuffer message;
    try {
      message = stream.next(waitNs);
    } catch (PyralogException error) {
      if (error.kind() != Kind.UNAVAILABLE || Thread.currentThread().isInterrupted()) {
        throw error;
      }
      stream = null;
      Transport.sleep(Transport.BACKOFF_MS_MIN, Kind.UNAVAILABLE);
      return waitNs > 0;
    }
    if (message == null) {
      return false;
    }
    afterUnread = Location.decode(message);
    unread.addAll(StoredRecord.decodeAll(afterUnread.partition(), message));
    while (positions.size() <= afterUnread.partition()) {
      positions.add(0L);
    }
    if (unread.isEmpty()) {
      positions.set(afterUnread.partition(), afterUnread.offset());
    }
    return true;
  }
}
