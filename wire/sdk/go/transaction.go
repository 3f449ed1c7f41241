// This file runs statements in a transaction, which belongs to one connection.

package pyralog

import "context"

// Tx is a serializable transaction. Finish each statement before the next one. It is not safe for concurrent use.
type Tx struct {
	connection *connection
	id         string
	hasEnded   bool
}

// Begin begins a transaction, which the caller must commit or roll back.
func (c *Client) Begin(ctx context.Context, database string) (tx *Tx, err error) {
	err = c.withConnection(ctx, func(connection *connection) error {
		var result struct{ TransactionID string }
		_, err := connection.call(ctx, request{method: "transaction.begin", params: object{"database": database}, result: &result})
		if err == nil {
			tx = &Tx{connection: connection, id: result.TransactionID}
		}
		return err
	})
	return tx, err
}

// Transact runs body in a transaction and commits. After a [Conflict], it runs body again in a new transaction.
func (c *Client) Transact(ctx context.Context, database string, body func(*Tx) error) error {
	return c.retry(ctx, Conflict, func() error {
		tx, err := c.Begin(ctx, database)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		if err := body(tx); err != nil {
			return err
		}
		return tx.Commit(ctx)
	})
}

// Query starts a statement, like [Client.Query]. Closing the result early can fail the transaction.
func (t *Tx) Query(ctx context.Context, statement Statement) (*Result, error) {
	if t.hasEnded {
		return nil, errorf(Invalid, "the transaction has ended")
	}
	return startQuery(ctx, t.connection, statement, t.id)
}

// Exec runs a statement to its end, and returns the number of rows that it has changed.
func (t *Tx) Exec(ctx context.Context, statement Statement) (int64, error) {
	return changedRows(t.Query(ctx, statement))
}

// Commit ends the transaction. After any error other than [UnknownOutcome], nothing is committed.
func (t *Tx) Commit(ctx context.Context) error {
	if t.hasEnded {
		return errorf(Invalid, "the transaction has ended")
	}
	t.hasEnded = true
	if t.connection.ctx.Err() != nil {
		return t.connection.failure(Conflict)
	}
	params := object{"transactionId": t.id}
	_, err := t.connection.call(ctx, request{method: "transaction.commit", params: params, lost: UnknownOutcome})
	if KindOf(err) == Unavailable {
		t.connection.notify("transaction.rollback", params) // The context may have ended before the request was sent.
	}
	return err
}

// Rollback discards the changes, unless the transaction has already ended.
func (t *Tx) Rollback() {
	if !t.hasEnded {
		t.hasEnded = true
		// If the request fails, the transaction ends with its connection.
		_, _ = t.connection.call(context.Background(), request{method: "transaction.rollback", params: object{"transactionId": t.id}})
	}
}
