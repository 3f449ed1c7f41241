// Buffers the messages of one server stream, and grants credit as they are read.

package pyralog;

import com.fasterxml.jackson.databind.JsonNode;
import java.nio.ByteBuffer;
import java.util.ArrayDeque;
import java.util.List;
import java.util.concurrent.TimeUnit;
import pyralog.PyralogException.Kind;

final class MessageStream {
  /** The number of unread messages per stream. Each has about 1 MiB at most. */
  static final int CREDIT = 8;

  private final Connection connection;
  private final long id;
  private final Kind lost;
  private final ArrayDeque<ByteBuffer> messages = new ArrayDeque<>();
  private boolean hasEnded;
  private PyralogException error;
  private volatile List<String> warnings = List.of();

  MessageStream(Connection connection, long id, Kind lost) {
    this.connection = connection;
    this.id = id;
    this.lost = lost;
  }

  synchronized void push(ByteBuffer message) {
    if (messages.size() == CREDIT) {
      throw new IllegalStateException("the server exceeded a stream's credit");
    }
    messages.add(message);
    notifyAll();
  }

  /** Handles the parameters of {@code stream.end}. */
  void end(JsonNode params) {
    warnings = Json.list(params.path("warnings"), JsonNode::asText);
    finish(params.hasNonNull("error") ? PyralogException.decode(params.get("error")) : null);
  }

  void lose() {
    finish(connection.lostConnection(lost));
  }

  void cancel() {
    connection.cancel(id);
    finish(new PyralogException(Kind.FAILED, "the stream was closed"));
  }

  List<String> warnings() {
    return warnings;
  }

  /**
   * Returns the next message, or null at the end or after the wait. Throws the stream's error after
   * its last message.
   */
  ByteBuffer next(long waitNs) {
    ByteBuffer message = take(waitNs);
    if (message != null) {
      connection.sendNotification("stream.ack", Json.object().put("streamId", id).put("credit", 1));
    }
    return message;
  }

  private synchronized ByteBuffer take(long waitNs) {
    long start = System.nanoTime();
    try {
      for (long left = waitNs;
          messages.isEmpty() && !hasEnded && left > 0;
          left = waitNs - (System.nanoTime() - start)) {
        TimeUnit.NANOSECONDS.timedWait(this, left);
      }
    } catch (InterruptedException interruption) {
      throw PyralogException.interrupted(lost, interruption);
    }
    if (messages.isEmpty() && error != null) {
      throw error;
    }
    return messages.poll();
  }

  private synchronized void finish(PyralogException failure) {
    if (!hasEnded) {
      hasEnded = true;
      error = failure;
      notifyAll();
    }
  }
}
