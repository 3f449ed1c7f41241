// Batches records, and sends them in a producer session that makes retries safe.

package pyralog;

import static java.util.concurrent.TimeUnit.MILLISECONDS;

import com.fasterxml.jackson.databind.JsonNode;
import com.fasterxml.jackson.databind.node.ObjectNode;
import java.security.SecureRandom;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicBoolean;
import pyralog.PyralogException.Kind;

/**
 * Appends records to one log, in order within each partition and without duplicates. It is
 * thread-safe.
 */
public final class Producer implements AutoCloseable {
  /**
   * The encoded records of one request. The rest of the server's limit is for the other parameters.
   */
  static final int BATCH_BYTES_MAX = Connection.SEND_BYTES_MAX - 4096;

  /** The server's limit for one request. */
  private static final int BATCH_RECORDS_MAX = 65_536;

  /** The encoded records that await a response: eight full requests. */
  private static final int BUFFER_BYTES_MAX = 32 << 20;

  private record PendingRecord(
      byte[] encoded, Integer partition, CompletableFuture<Location> location) {}

  private final Transport transport;
  private final Semaphore freeBytes = new Semaphore(BUFFER_BYTES_MAX, true);
  private final ArrayDeque<PendingRecord> queue = new ArrayDeque<>();
  private final Thread sender = new Thread(this::drain, "pyralog-producer");
  private boolean isClosed;

  /** The parameters of the next request. They belong to the sender. */
  private final ObjectNode params;

  private long sequence;

  Producer(Transport transport, String log) {
    this.transport = transport;
    params = Json.object().put("log", log);
    JsonNode description = transport.call("log.describe", params, Kind.UNAVAILABLE);
    params
        .put("logId", description.path("logId").asText())
        .put("partitions", description.path("partitions").asInt());
    params.put("session", Long.toString(new SecureRandom().nextLong(1, Long.MAX_VALUE)));
    sender.setDaemon(true);
    sender.start();
  }

  /**
   * Queues a record, and blocks while 32 MiB are waiting. The future completes once a write quorum
   * has stored the record. Its callbacks run on the producer's thread, and must not block.
   */
  public CompletableFuture<Location> send(NewRecord record) {
    var pending = new PendingRecord(record.encode(), record.partition(), new CompletableFuture<>());
    try {
      if (!freeBytes.tryAcquire(
          pending.encoded.length, transport.timeout.toMillis(), MILLISECONDS)) {
        throw new PyralogException(Kind.UNAVAILABLE, "the producer's buffer is full");
      }
    } catch (InterruptedException error) {
      throw PyralogException.interrupted(Kind.UNAVAILABLE, error);
    }
    synchronized (queue) {
      if (isClosed) {
        freeBytes.release(pending.encoded.length);
        throw new PyralogException(Kind.FAILED, "the producer is closed");
      }
      queue.add(pending);
      if (queue.size() == 1) {
        queue.notifyAll();
      }
    }
    return pending.location;
  }

  /** Waits until every queued record is stored or has failed. Only the futures report failures. */
  @Override
  public void close() {
    synchronized (queue) {
      isClosed = true;
      queue.notifyAll();
    }
    try {
      if (Thread.currentThread() != sender) {
        sender.join();
      }
    } catch (InterruptedException error) {
      throw PyralogException.interrupted(Kind.UNKNOWN_OUTCOME, error);
    }
  }

  private void drain() {
    for (List<PendingRecord> batch = nextBatch(); !batch.isEmpty(); batch = nextBatch()) {
      try {
        List<Location> locations = request(batch);
        for (int index = 0; index < batch.size(); index++) {
          batch.get(index).location.complete(locations.get(index));
        }
      } catch (RuntimeException error) {
        batch.forEach(pending -> pending.location.completeExceptionally(error));
      }
      freeBytes.release(batch.stream().mapToInt(pending -> pending.encoded.length).sum());
    }
  }

  /** Waits for records, and returns none once the producer is closed and its queue is empty. */
  private List<PendingRecord> nextBatch() {
    var batch = new ArrayList<PendingRecord>();
    synchronized (queue) {
      while (queue.isEmpty() && !isClosed) {
        try {
          queue.wait();
        } catch (InterruptedException error) {
          isClosed = true;
        }
      }
      int bytes = 0;
      while (!queue.isEmpty()
          && batch.size() < BATCH_RECORDS_MAX
          && bytes + queue.peek().encoded.length <= BATCH_BYTES_MAX) {
        // The log may have gained this partition. If not, the server rejects the request, so the
        // record travels alone.
        Integer partition = queue.peek().partition;
        boolean isAlone = partition != null && partition >= params.path("partitions").asInt();
        if (batch.isEmpty() || !isAlone) {
          bytes += queue.peek().encoded.length;
          batch.add(queue.poll());
        }
        if (isAlone) {
          break;
        }
      }
    }
    return batch;
  }

  private List<Location> request(List<PendingRecord> batch) {
    params.put("sequence", Long.toString(sequence++));
    List<byte[]> records = batch.stream().map(PendingRecord::encoded).toList();
    var isInDoubt = new AtomicBoolean();
    try {
      Connection.Response response =
          transport.withConnection(connection -> {
            try {
              return connection.call("producer.send", params, records, Kind.UNAVAILABLE);
            } catch (PyralogException error) {
              isInDoubt.compareAndSet(false, error.kind() == Kind.UNAVAILABLE);
              throw error;
            }
          });
      params.put("partitions", response.result().path("partitions").asInt());
      return batch.stream().map(pending -> Location.decode(response.attachment())).toList();
    } catch (PyralogException error) {
      throw isInDoubt.get()
          ? new PyralogException(
              Kind.UNKNOWN_OUTCOME,
              "the records may have been stored: " + error.getMessage(),
              error)
          : error;
    }
  }
}
