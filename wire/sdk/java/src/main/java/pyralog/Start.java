// Defines where a subscription or a new consumer group starts.

package pyralog;

import com.fasterxml.jackson.databind.JsonNode;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.List;

/** The place in a log at which reading begins. */
public final class Start {
  /** Starts at the oldest record. */
  public static final Start EARLIEST = new Start("earliest", null);

  /** Starts after the newest record. */
  public static final Start LATEST = new Start("latest", null);

  final JsonNode from;
  final String logId;

  private Start(Object from, String logId) {
    this.from = Json.MAPPER.valueToTree(from);
    this.logId = logId;
  }

  /** Starts at the first record at or after a time. */
  public static Start since(Instant time) {
    return new Start("time:" + time.truncatedTo(ChronoUnit.MICROS), null);
  }

  /**
   * Starts at {@link Subscription#positions}. Unless {@code logId} is null, it fails if the log was
   * replaced.
   */
  public static Start resume(String logId, List<Long> positions) {
    return new Start(positions.stream().map(Long::toUnsignedString).toList(), logId);
  }
}
