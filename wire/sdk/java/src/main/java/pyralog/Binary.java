// Encodes and decodes the fields of binary messages.

package pyralog;

import java.nio.ByteBuffer;
import java.nio.ByteOrder;

final class Binary {
  /** The length of a null field, and the partition of a record that names none. */
  static final int NONE = -1;

  private Binary() {}

  static ByteBuffer allocate(int length) {
    return ByteBuffer.allocate(length).order(ByteOrder.LITTLE_ENDIAN);
  }

  static int fieldLength(byte[] field) {
    return Math.addExact(4, field == null ? 0 : field.length);
  }

  static ByteBuffer putField(ByteBuffer buffer, byte[] field) {
    return field == null ? buffer.putInt(NONE) : buffer.putInt(field.length).put(field);
  }

  static byte[] getField(ByteBuffer buffer) {
    int length = buffer.getInt();
    if (length == NONE) {
      return null;
    }
    if (length < 0 || length > buffer.remaining()) {
      throw new PyralogException(PyralogException.Kind.FAILED, "a binary message is incomplete");
    }
    byte[] field = new byte[length];
    buffer.get(field);
    return field;
  }
}
