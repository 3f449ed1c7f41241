// Reads a log as a member of a consumer group.

package pyralog;

import com.fasterxml.jackson.databind.node.ObjectNode;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.List;
import pyralog.PyralogException.Kind;

/** A member of a consumer group. It is not thread-safe. */
public final class GroupConsumer implements AutoCloseable {
  private record Member(Connection connection, String id) {
    ObjectNode params() {
      return Json.object().put("memberId", id);
    }
  }

  private final Transport transport;
  private final ObjectNode joinParams;
  private Member member;
  private List<Integer> partitions = List.of();
  private boolean isClosed;

  GroupConsumer(Transport transport, ObjectNode joinParams) {
    this.transport = transport;
    this.joinParams = joinParams;
    member = join();
  }

  /**
   * Returns the next records of one partition, or none after {@code wait}, which is at most 30
   * seconds. It declares all earlier records processed. After {@link Kind#FENCED}, uncommitted
   * records are delivered again, and the next poll rejoins the group.
   */
  public List<StoredRecord> poll(Duration wait) {
    if (isClosed) {
      throw new PyralogException(Kind.FAILED, "the consumer is closed");
    }
    member = member == null ? join() : member;
    Connection.Response response = call("group.poll", Json.object().put("waitMs", wait.toMillis()));
    partitions =
        Json.list(response.result().path("assignment"), it -> it.path("partition").asInt());
    ByteBuffer block = response.attachment();
    return block.hasRemaining()
        ? StoredRecord.decodeAll(Location.decode(block).partition(), block)
        : List.of();
  }

  /** Returns the partitions that were assigned at the latest poll. */
  public List<Integer> partitions() {
    return partitions;
  }

  /** Commits the offsets after all polled records. */
  public void commit() {
    call("group.commit", Json.object());
  }

  /**
   * Moves to an offset of an assigned partition, to repeat records or to continue after {@link
   * Kind#OUT_OF_RANGE}.
   */
  public void seek(Location to) {
    call(
        "group.seek",
        Json.object()
            .put("partition", to.partition())
            .put("offset", Long.toUnsignedString(to.offset())));
  }

  /** Leaves the group without a commit. */
  @Override
  public void close() {
    isClosed = true;
    try {
      call("group.leave", Json.object());
    } catch (PyralogException ignored) {
      // The member also ends with its connection.
    }
    member = null;
  }

  private Member join() {
    return transport.withConnection(connection ->
        new Member(
            connection,
            connection
                .call("group.join", joinParams, Kind.UNAVAILABLE)
                .result()
                .path("memberId")
                .asText()));
  }

  private Connection.Response call(String method, ObjectNode params) {
    if (member == null) {
      throw new PyralogException(Kind.FENCED, "the consumer is not a member of its group");
    }
    params.setAll(member.params());
    List<byte[]> attachment = method.equals("group.poll") ? List.of() : null;
    try {
      return transport.retry(
          Kind.UNAVAILABLE, () -> member.connection.call(method, params, attachment, Kind.FENCED));
    } catch (PyralogException error) {
      if (error.kind() == Kind.FENCED) {
        // After a timeout or an interruption the member still exists, and must not commit records
        // that never arrived.
        member.connection.sendNotification("group.leave", member.params());
        member = null;
        partitions = List.of();
      }
      throw error;
    }
  }
}
