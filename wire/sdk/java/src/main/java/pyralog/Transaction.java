// Runs statements in a transaction, which belongs to one connection.

package pyralog;

import pyralog.PyralogException.Kind;

/** A serializable transaction. Finish each statement before the next one. It is not thread-safe. */
public final class Transaction implements AutoCloseable {
  private final Connection connection;
  private final String id;
  private boolean hasEnded;

  Transaction(Connection connection, String database) {
    this.connection = connection;
    id =
        connection
            .call("transaction.begin", Json.object().put("database", database), Kind.UNAVAILABLE)
            .result()
            .path("transactionId")
            .asText();
  }

  /** Starts a statement. Closing the result before its end can fail the transaction. */
  public QueryResult query(Statement statement) {
    checkOpen();
    return statement.start(connection, id);
  }

  /** Runs a statement to its end, and returns the number of rows that it has changed. */
  public long execute(Statement statement) {
    return query(statement).changedRows();
  }

  /**
   * Ends the transaction. After any error other than {@link Kind#UNKNOWN_OUTCOME}, nothing is
   * committed.
   */
  public void commit() {
    checkOpen();
    hasEnded = true;
    if (connection.isClosed()) {
      throw connection.lostConnection(Kind.CONFLICT);
    }
    connection.call(
        "transaction.commit", Json.object().put("transactionId", id), Kind.UNKNOWN_OUTCOME);
  }

  /** Rolls back, unless the transaction has already ended. */
  @Override
  public void close() {
    if (!hasEnded) {
      hasEnded = true;
      try {
        connection.call(
            "transaction.rollback", Json.object().put("transactionId", id), Kind.UNAVAILABLE);
      } catch (PyralogException ignored) {
        // The transaction also ends with its connection.
      }
    }
  }

  private void checkOpen() {
    if (hasEnded) {
      throw new PyralogException(Kind.INVALID, "the transaction has ended");
    }
  }
}
