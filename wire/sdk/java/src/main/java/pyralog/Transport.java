// Keeps a connection to one of several query servers, and retries requests.

package pyralog;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.WebSocket;
import java.net.http.WebSocketHandshakeException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.WeakHashMap;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.FutureTask;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Function;
import java.util.function.Supplier;
import pyralog.PyralogException.Kind;

final class Transport {
  /**
   * The backoff doubles from this delay to the maximum. Both are short compared with a leader
   * failover.
   */
  static final long BACKOFF_MS_MIN = 50;

  private static final long BACKOFF_MS_MAX = 1000;

  final Duration timeout;
  private final Duration heartbeatTimeout;
  private final List<URI> urls;
  private final WebSocket.Builder sockets;
  private volatile Connection connection;
  private volatile boolean isClosed;
  private FutureTask<Connection> failover;
  private int nextUrl;

  Transport(ClientBuilder settings) {
    urls = settings.urls;
    timeout = settings.timeout;
    heartbeatTimeout = settings.heartbeatTimeout;
    HttpClient.Builder http = HttpClient.newBuilder();
    if (settings.tls != null) {
      http.sslContext(settings.tls);
    }
    sockets = http.build().newWebSocketBuilder().connectTimeout(heartbeatTimeout);
    if (settings.authorization != null) {
      sockets.header("Authorization", settings.authorization);
    }
  }

  /**
   * Returns the open connection, or tries each address once. Concurrent callers share that attempt.
   */
  Connection connect() {
    try {
      return currentFailover().get();
    } catch (ExecutionException error) {
      Kind kind = error.getCause() instanceof PyralogException known ? known.kind() : Kind.FAILED;
      throw new PyralogException(kind, error.getCause().getMessage(), error.getCause());
    } catch (InterruptedException error) {
      throw PyralogException.interrupted(Kind.UNAVAILABLE, error);
    }
  }

  /** Sends a request to any query server, and retries while that is safe. */
  JsonNode call(String method, ObjectNode params, Kind lost) {
    return withConnection(open -> open.call(method, params, lost).result());
  }

  <T> T withConnection(Function<Connection, T> attempt) {
    var firstUseNs = new WeakHashMap<Connection, Long>();
    return retry(
        Kind.UNAVAILABLE,
        () -> {
          Connection open = connect();
          long since = firstUseNs.computeIfAbsent(open, key -> System.nanoTime());
          try {
            return attempt.apply(open);
          } catch (PyralogException error) {
            // A query server that is cut off from the cluster still responds to pings.
            boolean isStuck =
                error.kind() == Kind.UNAVAILABLE
                    && System.nanoTime() - since > timeout.toNanos() / 2;
            if (isStuck && urls.size() > 1 && !Thread.currentThread().isInterrupted()) {
              open.close("the server stays unavailable");
            }
            throw error;
          }
        });
  }

  /**
   * Repeats an attempt with a backoff while it fails with {@code kind}, until the timeout has
   * passed since the first failure.
   */
  <T> T retry(Kind kind, Supplier<T> attempt) {
    Long firstFailureNs = null;
    for (long backoff = BACKOFF_MS_MIN; ; backoff = Math.min(2 * backoff, BACKOFF_MS_MAX)) {
      try {
        return attempt.get();
      } catch (PyralogException error) {
        firstFailureNs = firstFailureNs == null ? System.nanoTime() : firstFailureNs;
        if (error.kind() != kind || System.nanoTime() - firstFailureNs >= timeout.toNanos()) {
          throw error;
        }
      }
      sleep(backoff / 2 + ThreadLocalRandom.current().nextLong(backoff), kind);
    }
  }

  static void sleep(long ms, Kind interrupted) {
    try {
      MILLISECONDS.sleep(ms);
    } catch (InterruptedException error) {
      throw PyralogException.interrupted(interrupted, error);
    }
  }

  void close() {
    isClosed = true;
    if (connection != null) {
      connection.close("the client is closed");
    }
  }

  private synchronized FutureTask<Connection> currentFailover() {
    if (failover == null || failover.isDone() && (connection == null || connection.isClosed())) {
      failover = new FutureTask<>(this::failOver);
      var thread = new Thread(failover, "pyralog-failover");
      thread.setDaemon(true);
      thread.start();
    }
    return failover;
  }

  private Connection failOver() {
    var failures = new ArrayList<String>();
    while (!isClosed && failures.size() < urls.size()) {
      URI url = urls.get(nextUrl);
      nextUrl = (nextUrl + 1) % urls.size();
      var opening = new Connection(timeout, heartbeatTimeout);
      try {
        sockets
            .buildAsync(url, opening)
            .orTimeout(heartbeatTimeout.toMillis(), MILLISECONDS)
            .join();
        connection = opening;
        if (!isClosed) {
          return opening;
        }
      } catch (CompletionException error) {
        int status =
            error.getCause() instanceof WebSocketHandshakeException refusal
                ? refusal.getResponse().statusCode()
                : 0;
        if (status == 401 || status == 403) {
          throw new PyralogException(Kind.ACCESS, url + ": HTTP status " + status);
        }
        String hint = url.toString().contains("/rpc") ? "" : " (the address lacks the path /rpc)";
        failures.add(
            url + ": " + (status == 0 ? error.getCause() : "HTTP status " + status) + hint);
      }
      opening.close("the client no longer waits for it");
    }
    throw isClosed
        ? new PyralogException(Kind.FAILED, "the client is closed")
        : new PyralogException(
            Kind.UNAVAILABLE, "cannot connect to a query server: " + String.join("; ", failures));
  }
}
