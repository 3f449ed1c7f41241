// Decodes the Arrow result of a statement.

package pyralog;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.channels.ReadableByteChannel;
import java.util.List;
import org.apache.arrow.memory.BufferAllocator;
import org.apache.arrow.memory.RootAllocator;
import org.apache.arrow.vector.VectorSchemaRoot;
import org.apache.arrow.vector.ipc.ArrowStreamReader;
import pyralog.PyralogException.Kind;

/**
 * The streamed result of a statement. It is complete only once {@link #next} returns false. It is
 * not thread-safe.
 */
public final class QueryResult implements AutoCloseable {
  private final MessageStream stream;
  private final Chunks chunks = new Chunks();
  private BufferAllocator allocator;
  private VectorSchemaRoot batch = VectorSchemaRoot.of();
  private boolean hasMore = true;
  private boolean isClosed;

  /** Is null if the statement has no result. */
  private ArrowStreamReader reader;

  /** Waits for the schema of the result, so that an early error can be retried. */
  QueryResult(MessageStream stream) {
    this.stream = stream;
    try {
      if (chunks.fill()) {
        allocator = new RootAllocator();
        reader = new ArrowStreamReader(chunks, allocator);
        batch = reader.getVectorSchemaRoot();
      }
    } catch (IOException | RuntimeException error) {
      throw fail(error);
    }
  }

  /** Loads the next rows into {@link #batch}, or returns false at the end. */
  public boolean next() {
    if (isClosed) {
      throw new PyralogException(Kind.FAILED, "the result is closed");
    }
    try {
      hasMore = hasMore && reader != null && reader.loadNextBatch();
      // Arrow stops at its own end marker, but only the end of the stream confirms the result.
      if (!hasMore && chunks.fill()) {
        throw new IOException("bytes follow the end marker");
      }
      return hasMore;
    } catch (IOException | RuntimeException error) {
      throw fail(error);
    }
  }

  /**
   * Returns the columns, whose rows are valid until the next call of {@link #next} or {@link
   * #close}.
   */
  public VectorSchemaRoot batch() {
    return batch;
  }

  /** Returns the server's warnings, once all batches are read. */
  public List<String> warnings() {
    return stream.warnings();
  }

  /** Frees the batch, and cancels the statement unless it has ended. */
  @Override
  public void close() {
    if (isClosed) {
      return;
    }
    isClosed = true;
    stream.cancel();
    if (reader != null) {
      batch.close();
      allocator.close();
    }
  }

  long changedRows() {
    try {
      long count = 0;
      while (next()) {
        if (batch.getRowCount() == 1
            && batch.getVector("count") != null
            && batch.getVector("count").getObject(0) instanceof Long changed) {
          count = changed;
        }
      }
      return count;
    } finally {
      close();
    }
  }

  private PyralogException fail(Exception error) {
    var failure =
        error instanceof PyralogException known
            ? known
            : new PyralogException(Kind.FAILED, "invalid Arrow result", error);
    try {
      close();
    } catch (IllegalStateException leak) {
      failure.addSuppressed(leak);
    }
    return failure;
  }

  /** Joins the binary messages of the stream. */
  private final class Chunks implements ReadableByteChannel {
    private ByteBuffer unread = ByteBuffer.allocate(0);

    boolean fill() throws IOException {
      while (!unread.hasRemaining()) {
        ByteBuffer chunk = stream.next(Long.MAX_VALUE);
        if (chunk == null) {
          return false;
        }
        unread = chunk;
      }
      return true;
    }

    @Override
    public int read(ByteBuffer target) throws IOException {
      if (!fill()) {
        return -1;
      }
      int count = Math.min(target.remaining(), unread.remaining());
      target.put(unread.slice(unread.position(), count));
      unread.position(unread.position() + count);
      return count;
    }

    @Override
    public boolean isOpen() {
      return !isClosed;
    }

    @Override
    public void close() {
      stream.cancel();
    }
  }
}
