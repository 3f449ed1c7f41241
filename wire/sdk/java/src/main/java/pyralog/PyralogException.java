// Defines the exception that operations throw.

package pyralog;

import com.fasterxml.jackson.databind.JsonNode;

/** An error from the server, the connection or the verification of a receipt. */
public final class PyralogException extends RuntimeException {
  private static final long serialVersionUID = 1;

  /** States whether a retry is safe. */
  public enum Kind {
    /** No server could execute the request. A retry is safe. */
    UNAVAILABLE,
    /** The request may have taken effect. */
    UNKNOWN_OUTCOME,
    /** The transaction was rolled back, and can run again. */
    CONFLICT,
    /** The group has removed the member. */
    FENCED,
    /** The login failed, or a permission is missing. */
    ACCESS,
    /** A log or counter is missing or was replaced. */
    NOT_FOUND,
    /** The log already exists. */
    EXISTS,
    /** The offset does not exist or was deleted. */
    OUT_OF_RANGE,
    /** A parameter is invalid. */
    INVALID,
    /** The query failed, or any other error. */
    FAILED,
    /** The receipt is invalid. */
    UNVERIFIED
  }

  private final Kind kind;
  private String sqlState;
  private String hint;

  PyralogException(Kind kind, String message) {
    this(kind, message, null);
  }

  PyralogException(Kind kind, String message, Throwable cause) {
    super(message, cause);
    this.kind = kind;
  }

  static PyralogException decode(JsonNode error) {
    JsonNode data = error.path("data");
    Kind found = Kind.FAILED;
    for (Kind kind : Kind.values()) {
      if (kind.name().replace("_", "").equalsIgnoreCase(data.path("kind").asText())) {
        found = kind;
      }
    }
    var decoded = new PyralogException(found, error.path("message").asText());
    decoded.sqlState = data.path("sqlstate").textValue();
    decoded.hint = data.path("hint").textValue();
    return decoded;
  }

  /** Reports an interruption, and keeps the thread's interrupt status set. */
  static PyralogException interrupted(Kind kind, InterruptedException cause) {
    Thread.currentThread().interrupt();
    return new PyralogException(kind, "the thread was interrupted", cause);
  }

  /** Returns the kind, which states whether a retry is safe. */
  public Kind kind() {
    return kind;
  }

  /** Returns the SQLSTATE of a failed statement, or null. */
  public String sqlState() {
    return sqlState;
  }

  /** Returns the server's advice on how to fix the error, or null. */
  public String hint() {
    return hint;
  }
}
