// Exchanges JSON-RPC messages with one query server, and detects when that server stops responding.

package pyralog;

import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.io.IOException;
import java.net.http.WebSocket;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.function.Function;
import pyralog.PyralogException.Kind;

final class Connection implements WebSocket.Listener {
  /** The server's limit for {@code producer.send}. */
  static final int SEND_BYTES_MAX = 4 << 20;

  /** Leaves room for a record of 16 MiB, and for a GraphQL result. */
  static final int RESPONSE_BYTES_MAX = 64 << 20;

  /** The server's limit for other requests. */
  private static final int REQUEST_BYTES_MAX = 1 << 20;

  /** Silence is counted in timer ticks, so that a suspended process does not blame the server. */
  private static final int SILENT_TICKS_MAX = 4;

  /** Releases what a request has created, if its caller no longer waits for the response. */
  private static final Map<String, String> RELEASES =
      Map.of(
          "streamId",
          "stream.cancel",
          "memberId",
          "group.leave",
          "transactionId",
          "transaction.rollback");

  /**
   * The result of a request, the bytes that follow it, and the stream that it has opened, if any.
   */
  record Response(JsonNode result, ByteBuffer attachment, MessageStream stream) {}

  private record PendingCall(Kind lost, CompletableFuture<Response> response) {}

  private final Duration timeout;
  private final Duration heartbeatTimeout;
  private final Map<Long, PendingCall> calls = new ConcurrentHashMap<>();
  private final Map<Long, MessageStream> streams = new ConcurrentHashMap<>();
  private final AtomicLong lastId = new AtomicLong();
  private final AtomicInteger silentTicks = new AtomicInteger();
  private final CompletableFuture<WebSocket> socket = new CompletableFuture<>();
  private final CompletableFuture<String> failure = new CompletableFuture<>();
  private CompletableFuture<WebSocket> lastSend = socket;
  private StringBuilder textParts = new StringBuilder();
  private final List<ByteBuffer> binaryParts = new ArrayList<>();
  private int binaryLength;

  Connection(Duration timeout, Duration heartbeatTimeout) {
    this.timeout = timeout;
    this.heartbeatTimeout = heartbeatTimeout;
  }

  /** Sends a request once. {@code lost} is the kind of error if no response arrives. */
  Response call(String method, ObjectNode params, Kind lost) {
    return call(method, params, null, lost);
  }

  /** Sends a binary request, whose text is followed by {@code attachment}, unless that is null. */
  Response call(String method, ObjectNode params, List<byte[]> attachment, Kind lost) {
    long id = lastId.incrementAndGet();
    String text = message(method, params).put("id", id).toString();
    byte[] encoded = Json.utf8(text);
    if (encoded.length > REQUEST_BYTES_MAX) {
      throw new PyralogException(Kind.INVALID, "the request has more than 1 MiB");
    }
    var response = new CompletableFuture<Response>();
    calls.put(id, new PendingCall(lost, response));
    if (isClosed()) {
      calls.remove(id);
      throw lostConnection(lost == Kind.UNKNOWN_OUTCOME ? Kind.UNAVAILABLE : lost);
    }
    if (attachment == null) {
      send(text);
    } else {
      int length = attachment.stream().mapToInt(part -> part.length).sum();
      ByteBuffer bytes = Binary.allocate(12 + encoded.length + length).putLong(0);
      attachment.forEach(Binary.putField(bytes, encoded)::put);
      send(ready -> ready.sendBinary(bytes.flip(), true));
    }
    try {
      return response.get(timeout.toMillis(), MILLISECONDS);
    } catch (ExecutionException error) {
      throw (PyralogException) error.getCause().fillInStackTrace();
    } catch (TimeoutException error) {
      throw new PyralogException(lost, method + " timed out", error);
    } catch (InterruptedException error) {
      throw PyralogException.interrupted(lost, error);
    } finally {
      calls.remove(id);
      response.cancel(false); // A response that is arriving now is released.
    }
  }

  void sendNotification(String method, ObjectNode params) {
    send(message(method, params).toString());
  }

  void cancel(long streamId) {
    if (streams.remove(streamId) != null) {
      sendNotification("stream.cancel", Json.object().put("streamId", streamId));
    }
  }

  boolean isClosed() {
    return failure.isDone();
  }

  PyralogException lostConnection(Kind kind) {
    return new PyralogException(kind, "lost the connection: " + failure.join());
  }

  void close(String reason) {
    failure.complete(reason);
    socket.thenAccept(WebSocket::abort);
    calls.values().forEach(call -> call.response.completeExceptionally(lostConnection(call.lost)));
    streams.values().forEach(MessageStream::lose);
  }

  @Override
  public void onOpen(WebSocket opened) {
    socket.complete(opened);
    var watchdog = new Thread(this::watch, "pyralog-watchdog");
    watchdog.setDaemon(true);
    watchdog.start();
    opened.request(Long.MAX_VALUE); // Credits bound the streams.
  }

  @Override
  public CompletionStage<?> onText(WebSocket from, CharSequence part, boolean isLast) {
    countPart(textParts.append(part).length());
    if (isLast) {
      receive(textParts.toString(), Binary.allocate(0));
      textParts = new StringBuilder();
    }
    return null;
  }

  @Override
  public CompletionStage<?> onBinary(WebSocket from, ByteBuffer part, boolean isLast) {
    binaryLength += part.remaining();
    countPart(binaryLength);
    binaryParts.add(ByteBuffer.allocate(part.remaining()).put(part).flip());
    if (isLast) {
      ByteBuffer whole = Binary.allocate(binaryLength);
      binaryParts.forEach(whole::put);
      binaryParts.clear();
      binaryLength = 0;
      long streamId = whole.flip().getLong();
      if (streamId == 0) {
        receive(new String(Binary.getField(whole), UTF_8), whole);
      } else {
        push(streamId, whole);
      }
    }
    return null;
  }

  @Override
  public CompletionStage<?> onClose(WebSocket from, int status, String reason) {
    close("the server closed it with status " + status + " " + reason);
    return null;
  }

  /** Also receives the exceptions of the other callbacks. */
  @Override
  public void onError(WebSocket from, Throwable error) {
    close(error.toString());
  }

  private static ObjectNode message(String method, ObjectNode params) {
    params.properties().removeIf(parameter -> parameter.getValue().isNull());
    return Json.object().put("jsonrpc", "2.0").put("method", method).set("params", params);
  }

  private void send(String text) {
    send(ready -> ready.sendText(text, true));
  }

  /** Queues a message, because a WebSocket accepts only one at a time. */
  private synchronized void send(Function<WebSocket, CompletableFuture<WebSocket>> message) {
    lastSend = lastSend.thenCompose(message);
    lastSend.exceptionally(error -> {
      close(error.toString());
      return null;
    });
  }

  private void watch() {
    long tickNs = heartbeatTimeout.toNanos() / (SILENT_TICKS_MAX + 1);
    while (!isClosed()) {
      LockSupport.parkNanos(tickNs);
      int ticks = silentTicks.incrementAndGet();
      if (ticks > SILENT_TICKS_MAX) {
        close("the server does not respond");
      } else if (ticks > 1) {
        send(message("ping", Json.object()).put("id", lastId.incrementAndGet()).toString());
      }
    }
  }

  private void countPart(int messageLength) {
    silentTicks.set(0);
    if (messageLength > RESPONSE_BYTES_MAX) {
      throw new IllegalStateException("a message has more than " + RESPONSE_BYTES_MAX + " bytes");
    }
  }

  private void receive(String text, ByteBuffer attachment) {
    JsonNode message;
    try {
      message = Json.MAPPER.readTree(text);
    } catch (IOException error) {
      close("invalid message: " + error.getMessage());
      return;
    }
    JsonNode params = message.path("params");
    long streamId = params.path("streamId").asLong();
    String method = message.path("method").asText();
    if (method.isEmpty()) {
      respond(message, attachment);
    } else if (method.equals("stream.end")) {
      MessageStream stream = streams.remove(streamId);
      if (stream != null) {
        stream.end(params);
      }
    }
  }

  private void push(long streamId, ByteBuffer message) {
    MessageStream stream = streams.get(streamId);
    if (stream != null) {
      stream.push(message);
    }
  }

  private void respond(JsonNode message, ByteBuffer attachment) {
    PendingCall call = calls.get(message.path("id").asLong());
    JsonNode result = message.path("result");
    if (call != null && message.hasNonNull("error")) {
      call.response.completeExceptionally(PyralogException.decode(message.get("error")));
      return;
    }
    MessageStream stream = null;
    if (call != null && result.has("streamId")) {
      // The stream must exist before its first message, which can arrive before the caller runs
      // again.
      stream = new MessageStream(this, result.get("streamId").asLong(), call.lost);
      streams.put(result.get("streamId").asLong(), stream);
      if (isClosed()) {
        stream.lose();
      }
    }
    if (call == null || !call.response.complete(new Response(result, attachment, stream))) {
      RELEASES.forEach((name, method) -> {
        if (result.has(name)) {
          sendNotification(method, Json.object().set(name, result.get(name)));
        }
      });
    }
  }
}
