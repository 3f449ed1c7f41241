// Defines the location of a record.

package pyralog;

import java.nio.ByteBuffer;

/** The place of a record in its log. */
public record Location(int partition, long offset) {
  static Location decode(ByteBuffer bytes) {
    return new Location(bytes.getInt(), bytes.getLong());
  }
}
